package health

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/deploy"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
)

// This file describes the problems of targets and consumers. targets.go decides which ones apply.

const (
	adviceOutcome       = "if a webhook refuses only certain events, say so with the target's outcome (only in outlog.yaml)"
	adviceFewerRequests = "send fewer requests with types (in Go, Types), or with batch or when (only in outlog.yaml)"
	adviceRestart       = "restart the service; no event will be lost"
	adviceBlocked       = "it resumes by itself when the database accepts writes again"
	adviceHanging       = "restarting the program is safe; " +
		"if it hangs on the same event again, see docs/reference/troubleshooting.md"
)

func (c *ConsumerFacts) hangingDetail() string {
	return fmt.Sprintf("%s has been handling %s for %s",
		human.Printable(c.Name), human.Printable(c.Live.Engine.Handling), human.Duration(c.Live.Engine.HandlingFor))
}

// stalledReason explains why a running consumer has had no success. since is the time of the first
// check that found it stalled.
func (c *ConsumerFacts) stalledReason(since, now time.Time, writesFail bool) Reason {
	name := human.Printable(c.Name)
	live := c.Live
	failure := c.lastFailure()

	// If the failures began just before that check, their start is the more accurate time.
	failingSince := c.Pending.Progress.FailingSince
	beganJustBefore := failingSince.Before(since) && since.Sub(failingSince) <= 2*rules.CheckInterval
	if failure != "" && beganJustBefore {
		since = failingSince
	}

	reason := func(kind *Kind, detail, advice string) Reason {
		return kind.ReasonSince(ConsumerComponent(c.Name), since, detail+c.backlogSuffix(), advice)
	}
	nothingReceived := fmt.Sprintf("%s has received nothing since %s", name, formatTime(since, now))
	isHanging := live.Engine.Overdue && (failure == "" || live.Engine.HandlingFor > 2*rules.StallTimeout)
	hasFailedRecently := now.Sub(live.LastFailureAt) < rules.StallTimeout

	switch {
	case isHanging:
		return reason(HandlerStalls, c.hangingDetail(), adviceHanging)
	case c.hasNoWorker() && !hasFailedRecently:
		detail := fmt.Sprintf("%s has had no worker asking for events since %s", name, formatTime(since, now))
		advice := "start a worker, or find out what the workers are waiting for; no event is lost"
		return reason(WorkerMissing, detail, advice)
	case writesFail && !hasFailedRecently:
		// Attempts wait for the database, so the receiver may be back. A restart would not help.
		return reason(ReceiverFails, name+" has had no delivery recorded since "+formatTime(since, now), adviceBlocked)
	case failure != "":
		return reason(ReceiverFails, name+" "+c.describeFailures(failure, since, now), c.stalledAdvice(now))
	case c.LongestFailing != nil && len(c.Pending.NewFailureTimes) > 0:
		example := cmp.Or(c.TypicalFailing, c.LongestFailing)
		return reason(ReceiverFails, nothingReceived+" ("+human.Printable(example.Error)+")", c.stalledAdvice(now))
	case live.Running > 0:
		return reason(ReceiverFails, nothingReceived, "an attempt is running; check that the receiver is working")
	case c.IsLiveAssumed:
		return reason(NothingIsSent, nothingReceived, "the program could not be asked for the cause; search its log for "+name)
	}
	return reason(NothingIsSent, nothingReceived, adviceRestart)
}

// hasNoWorker reports whether a pull target has no worker that asks for events or holds any.
func (c *ConsumerFacts) hasNoWorker() bool { return c.Live.Engine.NoRoom && c.Live.Running == 0 }

// describeFailures describes the attempts since the last success, in a phrase that follows the
// consumer's name, such as "has answered 401 to every request since 04:24 UTC".
func (c *ConsumerFacts) describeFailures(lastError string, stalledSince, now time.Time) string {
	// Use the stored start of the failures, unless it is missing or a success has outdated it.
	since := c.Pending.Progress.FailingSince
	sameSince := c.Live.Engine.SameFailureSince
	if since.IsZero() || since.Before(c.lastSuccessAt(now)) {
		since = cmp.Or(sameSince, stalledSince)
	}

	// "Every request" is only true if the error has been the same from about the first failure on.
	// After a restart, that is known only for the time since the start.
	isAlwaysSame := !sameSince.IsZero() && sameSince.Sub(since) < rules.StallTimeout
	// The error is parsed only to see whether it fits into the sentence.
	status, hasPrefix := strings.CutPrefix(lastError, "answered ")
	isPlainStatus := hasPrefix && !strings.Contains(status, ";")
	if isAlwaysSame && isPlainStatus {
		return fmt.Sprintf("has answered %s to every request since %s",
			human.Printable(status), formatTime(sameSince, now))
	}

	if typical := c.TypicalFailing; typical != nil && typical.Error != lastError {
		lastError += "; the commonest error of its failing events: " + typical.Error
	}
	return fmt.Sprintf("has failed every attempt since %s (%s)", formatTime(since, now), human.Printable(lastError))
}

// allFailingReason describes a consumer whose recent events have all failed, died or been blocked.
func (c *ConsumerFacts) allFailingReason() Reason {
	detail := fmt.Sprintf("%s has accepted none of its last %d events or more",
		human.Printable(c.Name), rules.ManyFailures)
	if last := c.Pending.Progress.Last; last.Failed {
		detail += " (the last attempt: " + human.Printable(retry.FirstLine(last.Answer)) + ")"
	}

	quotedName := human.ShellQuote(c.Name)
	advice := "`outlog deliveries --target " + quotedName + " --group` shows the errors; " +
		"fix the cause, then use `outlog retry --target " + quotedName + "`"
	return TargetAllFailing.Reason(ConsumerComponent(c.Name), detail+c.backlogSuffix(), advice)
}

// stalledAdvice says what to do about a receiver that accepts nothing.
func (c *ConsumerFacts) stalledAdvice(now time.Time) string {
	if event := c.Pending.StoppedAt; event != nil {
		advice := fmt.Sprintf("its Apply handler reports an outage at event %s; fix the cause, "+
			"or let the handler return a plain error for that event", human.Printable(event.EventID))
		if event.Position > c.Position {
			advice += fmt.Sprintf("; `outlog targets reset %s --to %d` skips it for good", human.ShellQuote(c.Name), event.Position)
		}
		return advice
	}
	if progress := c.Pending.Progress; isWaitingForRetryAfter(progress, now) {
		return fmt.Sprintf("the receiver has asked outlog to wait until %s; `outlog resume %s` ends that, "+
			"except for the events that got this response, which need `outlog retry --target %[2]s`; %[3]s",
			formatTime(progress.NextProbeAt, now), human.ShellQuote(c.Name), adviceOutcome)
	}
	return c.failingAdvice()
}

// failingAdvice says what to do about a consumer's failing events.
func (c *ConsumerFacts) failingAdvice() string {
	advice := "fix the cause, then `outlog retry --target " + human.ShellQuote(c.Name) +
		"` sends the failing events at once"
	if example := cmp.Or(c.TypicalFailing, c.LongestFailing); example != nil {
		advice += "; `outlog explain " + human.ShellQuote(example.EventID) + "` shows a whole response"
	}
	if c.hasNoWorker() {
		advice = "if no worker is running, start one; " + advice
	}
	if c.Pending.Progress.Last.Status == http.StatusTooManyRequests {
		advice += "; " + adviceOutcome
	}
	return advice
}

// backlogSuffix returns a clause such as "; 3 events are waiting and 2 failing", or "" if there are
// no such events.
func (c *ConsumerFacts) backlogSuffix() string {
	var parts []string
	add := func(n int64, state delivery.State) {
		if n == 0 {
			return
		}

		switch {
		case len(parts) > 0:
			parts = append(parts, FormatCount(n)+" "+string(state))
		case n == 1:
			parts = append(parts, "; 1 event is "+string(state))
		default:
			parts = append(parts, "; "+FormatCount(n)+" events are "+string(state))
		}
	}

	add(delivery.WithoutRunning(c.Pending.Waiting, c.Pending.Running), delivery.Waiting)
	add(c.Pending.Running, delivery.Running)
	add(c.Failing, delivery.Failing)
	return strings.Join(parts, " and ")
}

// lateReason describes a target whose oldest undelivered event is older than MaxDelay.
func (c *ConsumerFacts) lateReason(now time.Time) Reason {
	var trend string
	switch c.Trend {
	case catchingUp:
		trend = " and is catching up"
	case notCatchingUp, growing:
		trend = " and is not catching up"
	}

	cause, advice := c.explainDelay(now)
	detail := fmt.Sprintf("%s is %s behind%s: %s%s",
		human.Printable(c.Name), human.Duration(c.Pending.Delay.Age), trend, cause, c.backlogSuffix())
	advice += "; if a delay above " + human.Duration(c.MaxDelay) + " is acceptable, raise its max_delay (in Go, MaxDelay)"
	return TargetLate.Reason(ConsumerComponent(c.Name), detail, advice)
}

// explainDelay returns the cause of a delay, and what to do about it.
func (c *ConsumerFacts) explainDelay(now time.Time) (cause, advice string) {
	delay := c.Pending.Delay
	lastAttempt := c.Pending.Progress.Last

	switch {
	case c.ThrottledRate > 0:
		cause = "a limit of its receiver slows it to " + c.ThrottledRateText()
		advice = "raise the receiver's limit, or " + adviceFewerRequests + "; " + adviceOutcome
	case c.Live.Throttled:
		cause = "its rate holds events back"
		advice = "raise its rate (in Go, Rate), or " + adviceFewerRequests
	case delay.Error != "" && !c.isFirstAttemptLate(now):
		cause = "its oldest event is failing (" + human.Printable(delay.Error) + ")"
		advice = c.failingAdvice()
	case delay.Postponed:
		cause = "its oldest event was postponed"
		advice = "find out what the handler, the worker or the receiver is waiting for"
	case c.MaxDelay > 0 && c.Live.Engine.HandlingFor > c.MaxDelay/2:
		cause = "the attempt for " + human.Printable(c.Live.Engine.Handling) + " has been running for " +
			human.Duration(c.Live.Engine.HandlingFor)
		advice = "if it hangs, end the process that handles it, and set a timeout"
	case c.hasNoWorker():
		cause = "no worker is asking for events"
		advice = "start a worker, or more of them"
	case c.hasTimeouts():
		cause = "its requests have timed out"
		advice = "make the receiver or the link faster"
	case lastAttempt.Duration > 0:
		cause = "its last attempt took " + human.Duration(lastAttempt.Duration)
		advice = "make the receiver or the handler faster, " +
			"or raise its concurrency (in Go, Concurrency) or its batch (only in outlog.yaml)"
	default:
		cause = "no attempt has ended yet"
		advice = "check that the receiver is working"
	}
	return cause, advice
}

// reasonForPause describes a paused target or consumer.
func (c *ConsumerFacts) reasonForPause(now time.Time) Reason {
	if c.PausedBy == parked.ByReceiver {
		return c.receiverGoneReason(now)
	}

	detail := human.Printable(c.Name) + " was paused"
	if c.PausedReason != "" {
		detail += ": " + human.Printable(c.PausedReason)
	}
	if age := c.Pending.Delay.Age; age >= rules.PausedWithBacklog.VisibleAfter {
		detail += "; its oldest event has waited for " + human.Duration(age)
	}

	advice := "`outlog resume " + human.ShellQuote(c.Name) + "`"
	copyAdvice := "if the original has stopped for good, or this copy has other receivers, " + advice
	keepAdvice := "; to keep it paused, `outlog pause " + human.ShellQuote(c.Name) + "`"
	if c.PausedBy == parked.ByCopy { // No operator has asked for this pause.
		kind := CopyPaused
		if c.HasOriginal {
			kind = CopyWithOriginal
		}
		return kind.ReasonSince(ConsumerComponent(c.Name), timeOrZero(c.PausedSince), detail, copyAdvice+keepAdvice)
	}
	if c.HasOriginal {
		return CopyKeptPaused.ReasonSince(ConsumerComponent(c.Name), timeOrZero(c.PausedSince), detail, copyAdvice)
	}
	if c.PausedBy == parked.ByMissedReset && c.Live != nil { // Nor for this one.
		advice = "reset it too if you want that, and then " + advice + keepAdvice
		return PausedByRelease.ReasonSince(ConsumerComponent(c.Name), timeOrZero(c.PausedSince), detail, advice)
	}
	if c.MayBeRenamed {
		advice = "if it was renamed, set Formerly, because a resume would repeat or miss events; otherwise " + advice
	}
	return TargetPaused.ReasonSince(ConsumerComponent(c.Name), timeOrZero(c.PausedSince), detail, advice)
}

// IsOfPausedCopy reports whether the reasons are those of a paused copy whose original exists. A recipient would take
// its alarms and heartbeats for the original's.
func IsOfPausedCopy(reasons []Reason) bool {
	return slices.ContainsFunc(reasons, func(r Reason) bool { return CopyWithOriginal.Is(r) || CopyKeptPaused.Is(r) })
}

// receiverGoneReason describes a target that outlog has paused, because its receiver answered 410.
func (c *ConsumerFacts) receiverGoneReason(now time.Time) Reason {
	since := timeOrZero(c.PausedSince)
	detail := fmt.Sprintf("%s %s at %s, so outlog has stopped sending to it%s",
		human.Printable(c.Name), parked.GoneReason, formatTime(cmp.Or(since, now), now), c.backlogSuffix())

	advice := "correct the URL or the receiver, then `outlog resume " + human.ShellQuote(c.Name) + "`"
	if event := c.LongestFailing; event != nil && event.Error == parked.GoneReason {
		advice += fmt.Sprintf("; if the receiver refuses only that one event, "+
			"first give it up with `outlog discard %s --target %s --reason TEXT`",
			human.ShellQuote(event.EventID), human.ShellQuote(c.Name))
	}
	return ReceiverGone.ReasonSince(ConsumerComponent(c.Name), since, detail, advice)
}

// typicalErrorPhrase introduces an event with the most common error, if the oldest has another.
const typicalErrorPhrase = "most often with the error"

// failedEventReasons describes the failing and the dead events of a consumer or relay. queue is the
// name under which it parks events.
func failedEventReasons(stage, queue string, backlog delivery.Backlog, isRunning bool, now time.Time) []Reason {
	var reasons []Reason
	if backlog.LongestFailing != nil {
		reasons = append(reasons, failingEventsReason(stage, backlog, isRunning, now))
	}
	if backlog.Dead > 0 && backlog.OldestFailure != nil {
		reasons = append(reasons, deadEventsReason(stage, queue, backlog))
	}
	return reasons
}

// failingEventsReason describes the failing events of a consumer or relay by their number and one
// example. The example has the most common error, and is the oldest event if possible.
func failingEventsReason(stage string, backlog delivery.Backlog, isRunning bool, now time.Time) Reason {
	oldest := backlog.LongestFailing
	example := cmp.Or(backlog.TypicalFailing, oldest)

	var intro string
	switch {
	case example != oldest:
		intro = FormatCount(backlog.Failing) + " failing events, " + typicalErrorPhrase
	case backlog.Failing <= 1:
		intro = "1 failing event,"
	default:
		intro = FormatCount(backlog.Failing) + " failing events, the oldest"
	}

	advice := "`outlog explain " + human.ShellQuote(example.EventID) + "` shows the error"
	if isRunning {
		return reasonWithExample(EventsFail, stage, intro, oldest.Since, example, advice+" and the next attempt")
	}

	// A stage that is not running has no timer for its failures, so their age decides the level.
	advice += "; no attempt is made while it is not running"
	reason := reasonWithExample(FailingNotRunning, stage, intro, oldest.Since, example, advice)
	if now.Sub(oldest.Since) < rules.LongFailureTime {
		return reason.withLevel(OK)
	}
	return reason
}

// deadEventsReason describes the dead events of a consumer or relay by their number and one example
// with the most common error. queue is the name that the advised commands need for --target.
func deadEventsReason(stage, queue string, backlog delivery.Backlog) Reason {
	first := backlog.OldestFailure
	example := cmp.Or(backlog.TypicalDead, first)

	var intro string
	switch {
	case example != first:
		intro = FormatCount(backlog.Dead) + " dead events, " + typicalErrorPhrase
	case backlog.Dead == 1:
		intro = "1 dead event,"
	default:
		intro = FormatCount(backlog.Dead) + " dead events, the first"
	}

	advice := fmt.Sprintf("`outlog explain %s` shows why, and whether a retry helps; "+
		"then use `outlog retry --target %s`, or see `outlog discard --help`",
		human.ShellQuote(example.EventID), human.ShellQuote(queue))
	if example.IsUnrouted {
		advice = fmt.Sprintf("bring the type back, or give its events up with "+
			"`outlog discard --target %s --fingerprint %s --reason TEXT`",
			human.ShellQuote(queue), example.Fingerprint)
	} else if example.IsSetAside { // A retry of all may leave it out.
		advice = fmt.Sprintf("`outlog retry --target %s %s` runs that event, and `outlog deliveries --target %[1]s --group` shows the others",
			human.ShellQuote(queue), human.ShellQuote(example.EventID))
	} else if example.AggregateType == consumerstate.RunAggregateType {
		advice = fmt.Sprintf("`outlog explain %s` shows why; the job runs again at its next time, or with `outlog run-now %s`",
			human.ShellQuote(example.EventID), human.ShellQuote(example.AggregateID))
	}
	return reasonWithExample(EventsDead, stage, intro, first.Since, example, advice)
}

// reasonWithExample returns a reason whose detail is intro, followed by the aggregate and the error
// of one event: "crm has 3 dead events, the first of order/17: answered 422".
func reasonWithExample(
	kind *Kind, stage, intro string, since time.Time, example *delivery.FailedEvent, advice string,
) Reason {
	if name, isConsumer := ConsumerName(stage); isConsumer {
		intro = name + " has " + intro
	}
	aggregate := human.Printable(example.AggregateType + "/" + example.AggregateID)
	cause := human.Printable(example.Error)

	reason := kind.ReasonSince(stage, since, fmt.Sprintf("%s of %s: %s", intro, aggregate, cause), advice)
	reason.redactedDetail = strings.TrimSuffix(intro, ",") + ": " + cause
	if example.Summary != example.Error {
		reason.response = example.Summary
	}
	return reason
}

// ReleaseReasons describes the effects of releases that await a person. Health keeps only one reason of each kind
// for a component, so a consumer's effects are joined.
func ReleaseReasons(effects []deploy.Effect) (reasons []Reason) {
	for _, effect := range effects {
		kind := BacklogSetAside
		switch effect.Kind {
		case deploy.Kept:
			kind = BacklogStranded
		case deploy.Waits:
			kind = PossibleRename
		}

		text, advice := effect.Describe()
		reason := kind.Reason(ConsumerComponent(effect.Consumer), text, advice)
		i := slices.IndexFunc(reasons, func(earlier Reason) bool { return earlier.id() == reason.id() })
		if i < 0 {
			reasons = append(reasons, reason)
			continue
		}
		reasons[i].Detail += "; " + text
		reasons[i].Advice += "; for " + human.Printable(effect.Type) + ", " + advice
	}
	return reasons
}
