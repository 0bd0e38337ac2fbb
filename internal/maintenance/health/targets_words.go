package health

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health/rules"
)

// This file describes the problems of targets and consumers. targets.go decides which ones apply.

const adviceOutcome = "if a webhook refuses only certain events, say so with the target's outcome"

const adviceHanging = "restarting the program is safe; if it hangs on the same event again, see docs/reference/troubleshooting.md"

func (c *ConsumerFacts) hanging() string {
	return fmt.Sprintf("%s has been handling %s for %s",
		human.Printable(c.Name), human.Printable(c.Live.Handling), human.Duration(c.Live.HandlingFor))
}

// stalledReason explains why a running consumer has had no success. since is the time of the first
// check that found it stalled.
func (c *ConsumerFacts) stalled(since, now time.Time) Reason {
	stage, name := Component(c.Name), human.Printable(c.Name)
	live := c.Live
	failure := c.lastFailure()
	if began := c.Waits.Progress.FailingSince; failure != "" && began.Before(since) && since.Sub(began) <= 2*rules.Check {
		since = began // a check notices a failure only afterwards
	}
	nothing := fmt.Sprintf("%s has received nothing since %s", name, clock(since, now))
	switch {
	case live.Overdue && (failure == "" || live.HandlingFor > 2*rules.Patience):
		return HandlerStalls.OfSince(stage, since, c.hanging()+c.waiting(), adviceHanging)
	case live.NoRoom && live.Running == 0 && now.Sub(live.LastFailureAt) >= rules.Patience:
		return WorkerMissing.OfSince(stage, since, fmt.Sprintf("%s has had no worker asking for events since %s%s", name, clock(since, now), c.waiting()),
			"start a worker, or find out what the workers are waiting for; no event is lost")
	case failure != "":
		return ReceiverFails.OfSince(stage, since, name+" "+c.failures(failure, since, now)+c.waiting(), c.adviceStalled(now))
	case c.Retried != nil && len(c.Waits.Recent) > 0:
		return ReceiverFails.OfSince(stage, since, nothing+" ("+human.Printable(cmp.Or(c.Typical, c.Retried).Error)+")"+c.waiting(), c.adviceStalled(now))
	case live.Running > 0:
		return ReceiverFails.OfSince(stage, since, nothing+c.waiting(), "an attempt is running; check that the receiver is working")
	}
	return NothingIsSent.OfSince(stage, since, nothing+c.waiting(), "restart the service; no event is lost by that")
}

// describeFailures describes the attempts since the last success, in a phrase that follows the
// consumer's name.
func (c *ConsumerFacts) failures(text string, stalled, now time.Time) string {
	since, same := c.Waits.Progress.FailingSince, c.Live.SameFailureSince
	if since.IsZero() || since.Before(c.lastSuccess(now)) {
		since = cmp.Or(same, stalled)
	}
	// After a restart the answer is only known to be the same since the start.
	answer, answered := strings.CutPrefix(text, "answered ") // only the grammar depends on this
	if answered && !same.IsZero() && same.Sub(since) < rules.Patience && !strings.Contains(answer, ";") {
		return fmt.Sprintf("has answered %s to every request since %s", human.Printable(answer), clock(same, now))
	}

	if f := c.Typical; f != nil && f.Error != text {
		text += "; the commonest error of its failing events: " + f.Error
	}
	return fmt.Sprintf("has failed every attempt since %s (%s)", clock(since, now), human.Printable(text))
}

// allFailingReason describes a consumer whose recent events have all failed, died or been blocked.
func (c *ConsumerFacts) shutOut() Reason {
	detail := fmt.Sprintf("%s has accepted none of its last %d events or more",
		human.Printable(c.Name), rules.Many)
	if last := c.Waits.Progress.Last; last.Failed {
		detail += " (the last attempt: " + human.Printable(retry.FirstLine(last.Answer)) + ")"
	}
	word := human.ShellQuote(c.Name)
	return TargetShutOut.Of(Component(c.Name), detail+c.waiting(),
		"`outlog deliveries --target "+word+" --group` shows the errors; fix the cause, then use `outlog retry --target "+word+"`")
}

// adviceStalled says what to do about a receiver that accepts nothing.
func (c *ConsumerFacts) adviceStalled(now time.Time) string {
	if p := c.Waits.Progress; isHeld(p, now) {
		return fmt.Sprintf("the receiver has asked outlog to wait until %s; `outlog resume %s` ends that; %s",
			clock(p.NextProbeAt, now), human.ShellQuote(c.Name), adviceOutcome)
	}
	return c.adviceFailing()
}

// failingAdvice says what to do about a consumer's failing events.
func (c *ConsumerFacts) adviceFailing() string {
	advice := "fix the cause, then `outlog retry --target " + human.ShellQuote(c.Name) +
		"` sends the failing events at once"
	if f := cmp.Or(c.Typical, c.Retried); f != nil {
		advice += "; `outlog explain " + human.ShellQuote(f.EventID) + "` shows a whole response"
	}
	if c.Live.NoRoom && c.Live.Running == 0 {
		advice = "if no worker is running, start one; " + advice
	}
	if c.Waits.Progress.Last.Status == http.StatusTooManyRequests {
		advice += "; " + adviceOutcome
	}
	return advice
}

// backlogSuffix returns a clause such as "; 3 events are waiting and 2 failing", or "" if there are
// no such events.
func (c *ConsumerFacts) waiting() string {
	are := func(n int64, state delivery.State) string {
		if n == 1 {
			return "1 event is " + string(state)
		}
		return Number(n) + " events are " + string(state)
	}
	switch waiting := c.Waits.Unread + c.Waiting; {
	case waiting > 0 && c.Failing > 0:
		return "; " + are(waiting, delivery.Waiting) + " and " + Number(c.Failing) + " failing"
	case waiting > 0:
		return "; " + are(waiting, delivery.Waiting)
	case c.Failing > 0:
		return "; " + are(c.Failing, delivery.Failing)
	}
	return ""
}

// lateReason describes a target whose oldest undelivered event is older than MaxDelay.
func (c *ConsumerFacts) late(now time.Time) Reason {
	cause, advice := c.whyLate(now)
	trend := [...]string{catchingUp: " and is catching up", notCatchingUp: " and is not catching up"}[c.Trend]
	detail := fmt.Sprintf("%s is %s behind%s: %s%s", human.Printable(c.Name), human.Duration(c.Waits.Delay.Age), trend, cause, c.waiting())
	return TargetLate.Of(Component(c.Name), detail, advice+"; if a delay above "+human.Duration(c.MaxDelay)+" is acceptable, raise the target's max_delay")
}

// whyLate returns the cause of a delay, and what to do about it.
func (c *ConsumerFacts) whyLate(now time.Time) (cause, advice string) {
	delay, last := c.Waits.Delay, c.Waits.Progress.Last
	switch s := c.Live; {
	case c.Pace > 0:
		return "a limit of its receiver slows it to " + c.PaceText(), "raise the receiver's limit, or send fewer requests with batch, types or when; " + adviceOutcome
	case s.Throttled:
		return "its rate holds events back", "raise its rate, or send fewer requests with batch, types or when"
	case delay.Error != "" && !c.isLateForItsTurn(now):
		return "its oldest event is failing (" + human.Printable(delay.Error) + ")", c.adviceFailing()
	case delay.Postponed:
		return "its oldest event was postponed", "find out what the worker or the receiver is waiting for"
	case s.NoRoom && s.Running == 0:
		return "no worker is asking for events", "start a worker, or more of them"
	case last.Duration > 0:
		return "its last attempt took " + human.Duration(last.Duration), "make the receiver faster, or raise the target's concurrency or batch"
	}
	return "no attempt has ended yet", "check that the receiver is working"
}

// paused describes a pause by a person, or one that the receiver has caused.
func (c *ConsumerFacts) paused(now time.Time) Reason {
	stage, name := Component(c.Name), human.Printable(c.Name)
	resume := "`outlog resume " + human.ShellQuote(c.Name) + "`"
	since := *cmp.Or(c.PausedSince, &time.Time{})
	if c.PausedReason != GoneReason {
		detail := name + " was paused by a person"
		if c.PausedReason != "" {
			detail += ": " + human.Printable(c.PausedReason)
		}
		if age := c.Waits.Delay.Age; age >= rules.Withheld.After {
			detail += "; its oldest event has waited for " + human.Duration(age)
		}
		return TargetPaused.OfSince(stage, since, detail, resume)
	}

	advice := "correct the URL or the receiver, then " + resume
	if f := c.Retried; f != nil && f.Error == GoneReason {
		advice += fmt.Sprintf("; if the receiver refuses only that one event, first give it up with `outlog discard %s --target %s --reason TEXT`",
			human.ShellQuote(f.EventID), human.ShellQuote(c.Name))
	}
	detail := fmt.Sprintf("%s %s at %s, so outlog has stopped sending to it%s", name, GoneReason, clock(cmp.Or(since, now), now), c.waiting())
	return ReceiverGone.OfSince(stage, since, detail, advice)
}

// mostOften introduces an event with the commonest error, if the oldest event has another.
const mostOften = "most often with the error"

// setAside describes the failing and the dead events of a consumer or relay, whose queue has the given name.
func setAside(stage, queue string, b delivery.Backlog, runs bool, now time.Time) (list []Reason) {
	subject := ""
	if name, ok := ConsumerOf(stage); ok {
		subject = name + " has "
	}
	if oldest := b.Retried; oldest != nil {
		f := cmp.Or(b.Typical, oldest)
		events := Number(b.Failing) + " failing events, the oldest"
		if f != oldest {
			events = Number(b.Failing) + " failing events, " + mostOften
		} else if b.Failing <= 1 {
			events = "1 failing event,"
		}
		advice := "`outlog explain " + human.ShellQuote(f.EventID) + "` shows the error"
		r := failed(EventsFail, stage, subject+events, oldest.Since, f, advice+" and the next attempt")
		if !runs { // so it has no timer
			r = failed(FailedUnwatched, stage, subject+events, oldest.Since, f, advice+"; no attempt is made while it is not running")
			if now.Sub(oldest.Since) < rules.Long {
				r = r.at(OK)
			}
		}
		list = append(list, r)
	}
	if first := b.Oldest; b.Dead > 0 && first != nil {
		f := cmp.Or(b.TypicalDead, first)
		events := Number(b.Dead) + " dead events, the first"
		if f != first {
			events = Number(b.Dead) + " dead events, " + mostOften
		} else if b.Dead == 1 {
			events = "1 dead event,"
		}
		advice := fmt.Sprintf("`outlog explain %s` shows why, and whether a retry helps; then use `outlog retry --target %s`, or see `outlog discard --help`", human.ShellQuote(f.EventID), human.ShellQuote(queue))
		if f.IsUnrouted {
			advice = fmt.Sprintf("bring the type back, or give its events up with `outlog discard --target %s --fingerprint %s --reason TEXT`", human.ShellQuote(queue), f.Fingerprint)
		}
		list = append(list, failed(EventsDead, stage, subject+events, first.Since, f, advice))
	}
	return list
}

// reasonWithExample returns a reason whose detail is intro, followed by the aggregate and the error
// of one event: "crm has 3 dead events, the first of order/17: answered 422".
func failed(
	kind *Kind, stage, events string, since time.Time, f *delivery.Failed, advice string,
) Reason {
	aggregate, cause := human.Printable(f.AggregateType+"/"+f.AggregateID), human.Printable(f.Error)
	r := kind.OfSince(stage, since, fmt.Sprintf("%s of %s: %s", events, aggregate, cause), advice)
	r.anonymous = strings.TrimSuffix(events, ",") + ": " + cause
	if f.Summary != f.Error {
		r.response = f.Summary
	}
	return r
}
