// Package consumer passes events to your handlers. A consumer has a name, and a route for each event
// type that it handles. It gets the events of an aggregate in order, and resumes after a restart.
//
//	reserve := orderPlaced.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[Order]) error {
//		_, err := tx.ExecContext(ctx, `INSERT INTO reservations VALUES (?, ?)`, e.AggregateID, e.Data.Qty)
//		return err
//	})
//	err := n.Handle(consumer.Options{Name: "stock", Start: consumer.Beginning, Routes: []consumer.Route{reserve}})
//
// Most programs need only these names:
//
//   - [Options] gives a consumer its name, its start and its routes. Pass it to
//     [outlog/node.Node.Handle]. A start is [Beginning], [Oldest], [Now] or [At].
//   - [Apply] routes events to a handler that writes to the node's database. Its writes through tx
//     commit together with the record that the event is applied, so they happen exactly once. The
//     handler itself may run again, and all other writers wait for it, so call no other service there.
//   - [Do] routes events to a handler that acts elsewhere, for example by sending a mail. It runs
//     outside of any transaction, and at least once. Pass the event's ID on as the idempotency key.
//     [Then] records its result exactly once, and [Route.OnDead] reacts to a final failure.
//   - [Event] is what a handler gets.
//
// The types of package [outlog/event] have Apply and Do as methods, which check the payload's type.
//
// # When a handler fails
//
// After an error or a panic, the event is retried with a growing delay. Later events of its aggregate
// wait, and all others continue. After [Options.MaxAttempts], the event is a dead letter, which stays
// until an operator or package [outlog/manage] retries or discards it. Wrap the error to choose
// otherwise:
//
//   - [Outage] says that a service is down, and that the event is not at fault. The consumer waits for
//     the service, and no event uses up attempts.
//   - [Permanent] says that no retry can help. The event is dead at once.
//   - [Later] postpones the event without a failure.
//
// Package node runs the consumers, so programs rarely need [New], [Consumer], or the functions that take
// a database. README.md explains how a consumer works.
package consumer
