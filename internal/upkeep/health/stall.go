package health

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"outlog/consumer"
	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/upkeep/delivery"
)

// The rule for targets and consumers.
//
// A target is stalled when an event has waited for Patience and nothing was delivered
// meanwhile, whatever the cause. These waits do not count:
//
//   - any wait while a person has paused the target;
//   - a wait for the event's own time (not_before, or a worker's after), and a wait behind a
//     dead or delayed event of the same aggregate;
//   - the wait of an untried event for the target's rate;
//   - any wait while attempts are running, unless the last finished attempt failed.
//
// Failing events are only a warning if the target itself may be healthy: when they belong to a
// single aggregate, or when another event was delivered after their first failure. That benefit
// ends when the target is down (consumer.Status.Down). The warning needs attention once it has
// lasted for failingLasts.
//
// A target that is not stalled can still be late: see behind.go.

// failingLasts is how long deliveries may fail before their warning needs attention.
const failingLasts = 5 * time.Minute

// stalledSince returns when the wait began that makes a running consumer stalled, or the zero
// time if it is not stalled.
func (c *ConsumerFacts) stalledSince(now time.Time) time.Time {
	live, w := c.Live, c.Waits
	if c.Patient || c.Paused || live.Running > 0 && !live.Overdue && c.lastFailure() == "" {
		return time.Time{}
	}
	active := live.ActiveSince
	if live.Paused { // it was resumed, and its dispatcher may be sending before its next poll notices that
		active = now
	}
	var since time.Time
	count := func(began time.Time) {
		if began = latest(began, c.lastSuccess(now)); now.Sub(began) >= Patience && (since.IsZero() || began.Before(since)) {
			since = began
		}
	}
	if !w.Untried.IsZero() && !live.Throttled {
		count(latest(w.Untried, active))
	}
	if idle := live.Running == 0 && !live.Throttled && live.PausedSince.IsZero(); idle && !w.Overdue.IsZero() {
		count(latest(w.Overdue, active)) // its retry is due, and does not begin
	}
	if (live.Down || w.WasDown) && c.Retried != nil {
		count(c.Retried.Since)
	}
	if len(w.Recent) > 1 {
		count(latest(w.Recent[0], w.Recent[1]))
	}
	return since
}

// lastSuccess returns when the consumer last delivered an event, or the zero time. A time in
// the future was taken before the clock was set back, so it does not count.
func (c *ConsumerFacts) lastSuccess(now time.Time) (at time.Time) {
	if c.LastSuccess != nil && !c.LastSuccess.After(now.Add(clockSlack)) {
		at = *c.LastSuccess
	}
	if c.Live != nil && !c.Live.LastSuccessAt.Round(0).After(now.Add(clockSlack)) {
		at = latest(at, c.Live.LastSuccessAt)
	}
	return at
}

// lastFailure returns the first line of the last finished attempt's error, or "" if that attempt
// did not fail. Until an attempt has finished in this process, the stored one counts.
func (c *ConsumerFacts) lastFailure() string {
	switch last := c.Waits.Progress.Last; {
	case !c.Live.LastFailureAt.IsZero():
		return cmp.Or(retry.FirstLine(c.Live.LastFailure), "no reason given")
	case c.failedBeforeStart():
		return cmp.Or(retry.FirstLine(last.Answer), "no reason given")
	}
	return ""
}

// failedBeforeStart reports whether the last finished attempt is a stored failure of an earlier process.
func (c *ConsumerFacts) failedBeforeStart() bool {
	last := c.Waits.Progress.Last
	return c.Live != nil && c.Live.LastFailureAt.IsZero() && last.Failed && last.At.After(c.Live.LastSuccessAt) && last.At.Before(c.Live.ActiveSince)
}

// consumer adds the reasons of one target or consumer. Unless the database accepts writes, the
// consumer only waits for it, and is not to blame.
func (l *reasons) consumer(now time.Time, c ConsumerFacts, writes bool) {
	part, name := Component(c.Name), human.Printable(c.Name)
	switch s := c.Live; {
	case s == nil:
	case !writes:
		if s.Overdue {
			l.notReady(part, Hanging, now.Add(-s.HandlingFor), hanging(name, s), adviceHanging)
		}
	case Spell{Since: s.TroubleSince}.lasts(now, outageAfter):
		l.notReady(part, Busy, s.TroubleSince, fmt.Sprintf("%s has been blocked by the database for %v: %s", name, now.Sub(s.TroubleSince).Round(time.Second), s.LastError),
			"it resumes by itself when the database accepts writes again")
	default:
		l.stall(now, &c)
		l.behind(&c)
	}
	if c.Paused {
		l.pause(now, &c)
		c.Retried = nil // nothing is attempted
	}
	l.setAside(part, c.Name, c.Backlog, c.Live != nil)
}

const adviceHanging = "restarting the program is safe; if it hangs on the same event again, see docs/reference/troubleshooting.md"

func hanging(name string, s *consumer.Status) string {
	return fmt.Sprintf("%s has been handling %s for %v", name, human.Printable(s.Handling), s.HandlingFor.Round(time.Second))
}

// stall reports a consumer that is stalled, with the cause.
func (l *reasons) stall(now time.Time, c *ConsumerFacts) {
	part, name, s := Component(c.Name), human.Printable(c.Name), c.Live
	since := c.stalledSince(now)
	switch failure := c.lastFailure(); {
	case since.IsZero() && s.Overdue:
		l.add(part, Hanging, Warning, now.Add(-s.HandlingFor), hanging(name, s), adviceHanging)
	case since.IsZero():
	case s.Overdue && s.HandlingFor > 2*Patience || s.Overdue && failure == "":
		l.notReady(part, Hanging, since, hanging(name, s)+c.waiting(), adviceHanging)
	case s.NoRoom && s.Running == 0:
		l.notReady(part, NoWorker, since, fmt.Sprintf("%s has had no worker asking for events since %s%s", name, clock(since, now), c.waiting()),
			"start a worker, or find out what the workers are waiting for; no event is lost")
	case failure != "":
		l.notReady(part, Still, since, name+" "+c.failures(failure, since, now)+c.waiting(), c.adviceFailing())
	case c.Retried != nil && len(c.Waits.Recent) > 0:
		l.notReady(part, Still, since, fmt.Sprintf("%s has received nothing since %s (%s)%s", name, clock(since, now), human.Printable(c.Retried.Error), c.waiting()), c.adviceFailing())
	default:
		l.hang(part, Still, since, fmt.Sprintf("%s has received nothing since %s%s", name, clock(since, now), c.waiting()), "restart the service; no event is lost by that")
	}
}

// failures describes the attempts since the last success, of which the last ended with text.
func (c *ConsumerFacts) failures(text string, stalled, now time.Time) string {
	since, same := c.Waits.Progress.FailingSince, c.Live.SameFailureSince
	if since.IsZero() || since.Before(c.lastSuccess(now)) {
		since = cmp.Or(same, stalled)
	}
	// After a restart the answer is only known to be the same since the start.
	answer, answered := strings.CutPrefix(text, "answered ")
	if answered && !same.IsZero() && same.Sub(since) < Patience && !strings.Contains(answer, ";") {
		return fmt.Sprintf("has answered %s to every request since %s", human.Printable(answer), clock(same, now))
	}
	return fmt.Sprintf("has failed every attempt since %s (%s)", clock(since, now), human.Printable(text))
}

func (c *ConsumerFacts) adviceFailing() string {
	advice := "fix the cause, then `outlog retry --target " + human.Word(c.Name) + "` sends the failing events at once"
	if c.Retried != nil {
		advice += "; `outlog explain " + human.Word(c.Retried.EventID) + "` shows a whole response"
	}
	return advice
}

// waiting returns the end of a sentence that says how many events are waiting and failing, or "" if none is.
func (c *ConsumerFacts) waiting() string {
	are := func(n int64, state string) string {
		if n == 1 {
			return "1 event is " + state
		}
		return Number(n) + " events are " + state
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

// pause reports a paused consumer. A pause by a person is a warning. A pause that the receiver
// caused is a stall that never ends by itself, so it is reported without delay.
func (l *reasons) pause(now time.Time, c *ConsumerFacts) {
	part, name, resume := Component(c.Name), human.Printable(c.Name), "`outlog resume "+human.Word(c.Name)+"`"
	var since time.Time
	if c.PausedSince != nil {
		since = *c.PausedSince
	}
	if c.PausedReason == GoneReason {
		advice := "correct the URL or the receiver, then " + resume
		if f := c.Retried; f != nil && f.Error == GoneReason {
			advice += fmt.Sprintf("; if the receiver refuses only the event of %s, first give that up with `outlog discard %s --target %s --reason TEXT`",
				aggregateOf(f), human.Word(f.EventID), human.Word(c.Name))
		}
		l.notReady(part, Gone, since, fmt.Sprintf("%s %s at %s, so outlog has stopped sending to it%s", name, GoneReason, clock(cmp.Or(since, now), now), c.waiting()), advice)
		return
	}
	detail := name + " was paused by a person"
	if c.PausedReason != "" {
		detail += ": " + human.Printable(c.PausedReason)
	}
	l.add(part, Still, Warning, since, detail, resume)
}

// setAside reports the failing and the dead events of a consumer or relay, whose queue has the
// given name. A stalled part gets no warning about failing events on top.
func (l *reasons) setAside(part, queue string, b delivery.Backlog, runs bool) {
	name := strings.TrimPrefix(part, consumerPrefix) + " has "
	if !strings.HasPrefix(part, consumerPrefix) {
		name = ""
	}
	if f := b.Retried; f != nil && !l.stops(part) {
		events := Number(b.Failing) + " failing events, the oldest"
		if b.Failing <= 1 {
			events = "1 failing event,"
		}
		next := " and the next attempt"
		if !runs {
			next = "; no attempt is made while it is not running"
		}
		l.addFailed(part, Retried, Warning, name+events, f,
			"`outlog explain "+human.Word(f.EventID)+"` shows the error"+next)
	}
	if f := b.Oldest; b.Dead > 0 && f != nil {
		events := Number(b.Dead) + " dead events, the first"
		if b.Dead == 1 {
			events = "1 dead event,"
		}
		l.addFailed(part, Dead, Problem, name+events, f,
			fmt.Sprintf("`outlog explain %s` shows why; then use `outlog retry --target %s`, or see `outlog discard --help`", human.Word(f.EventID), human.Word(queue)))
	}
}

// addFailed adds a reason that counts some events, and shows the aggregate and the error of one of them.
func (l *reasons) addFailed(part, symptom, severity, events string, f *delivery.Failed, advice string) {
	l.add(part, symptom, severity, f.Since, fmt.Sprintf("%s of %s: %s", events, aggregateOf(f), human.Printable(f.Error)), advice)
	(*l)[len(*l)-1].anonymous = strings.TrimSuffix(events, ",") + ": " + human.Printable(f.Error)
}

// markLasting marks the warnings about failing deliveries that have lasted for failingLasts.
func markLasting(now time.Time, list []Reason) {
	for i := range list {
		r := &list[i]
		if r.Symptom == Retried || r.Symptom == Hanging {
			r.Lasting = r.Severity == Warning && r.Since != nil && now.Sub(*r.Since) >= failingLasts
		}
	}
}

// clock writes a time for a message: with its date only if it was not today.
func clock(t, now time.Time) string {
	if t, now = t.UTC(), now.UTC(); t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 UTC")
	}
	return t.Format("2006-01-02 15:04 UTC")
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

func earliest(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
