// Package manage lets a program operate its own node, without the outlog command. It lists, retries and
// discards failed events, cancels jobs, pauses and resets consumers, and sends alarms.
//
//	for failure, err := range manage.Failures(ctx, n, manage.Filter{Consumer: "mail"}) {
//		if err != nil {
//			return err
//		}
//		fmt.Println(failure.Event.EventID, failure.Error)
//	}
//	count, err := manage.RetryAll(ctx, n, "mail")
//
// Most programs need only these names:
//
//   - [Notify] sends an alarm when events stop flowing, and an all-clear afterwards.
//   - [Failures] lists the dead and the failing events, for a page of your own.
//   - [Retry] tries one of them again, and [RetryAll] all of a consumer's.
//   - [RunNow] runs the job of a schedule.
//
// # Rules for all actions
//
// An action names one consumer or target, and an empty name or id never means "all". The error for an
// unknown name is [consumer.ErrUnknown]. A consumer is unknown until it has run, so act after
// [node.Node.Start].
//
// An action has a transaction of its own, and survives a restart. Inside Update or an Apply handler it
// returns [store.ErrNested]; a Do handler may act. If the disk is full, the error matches
// [store.ErrUnavailable].
//
// `outlog history` shows each action as the program's, with the user of [WithUser].
package manage
