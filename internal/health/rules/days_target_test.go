package rules

import (
	"cmp"
	"slices"
	"time"
)

type event struct {
	position, aggregate int64
	born, due           time.Duration
	failingSince        time.Duration // 0: it has not failed
	after               int64         // the successes before it was parked, or first failed
	tries               int
	luck                float64 // below a share, the receiver cannot take it
	fate                string  // fail or dead, whatever the receiver's state
	filtered            bool
	parked, dead        bool
	retried             bool // it was dead
}

const mostAggregates = 1 << 13

// setup is a target's traffic and its settings.
type setup struct {
	perCheck, filtered float64
	aggregates         int64
	maxDelay           time.Duration
	interval           time.Duration // between two calls, because of its rate
	batch              int           // most events in a call
	worker             bool          // it is a pull target, so nothing is attempted while the receiver is down
	patient            bool          // it is a pull target with max_delay
	job                time.Duration // how long the worker takes for the events that it holds
}

// target is a target with its receiver.
type target struct {
	s    *simulation
	name string
	setup

	receiver  string // ok, down, broken, flaky, fail, dead or slow
	share     float64
	nextFate  string
	paused    bool
	resumedAt time.Duration

	events     []event
	head, done int64
	streak     int                   // of failures that start probes
	last       string                // answer
	allowance  float64               // calls that the rate allows
	running    time.Duration         // of the worker's job
	held       [mostAggregates]int64 // the pass in which an aggregate was last found blocked
	pass       int64

	facts Facts
	truth groundTruth
	targetMemory
}

func newTarget(s *simulation, name string) *target {
	q := &target{s: s, name: name, receiver: "ok"}
	q.perCheck = pick(s, 0.05, 0.3, 1, 5)
	q.filtered = pick(s, 0, 0, 0.75)
	q.aggregates = pick[int64](s, 5, 200, mostAggregates)
	q.maxDelay = pick(s, 15*time.Minute, 15*time.Minute, 2*time.Minute)
	q.batch = pick(s, 1, 1, 20)
	switch pick(s, "plain", "plain", "rate", "worker") {
	case "rate": // too low for the traffic, or well above it
		q.interval = time.Duration(pick(s, 1.2, 0.5, 0.1) * float64(CheckInterval) / q.perCheck)
	case "worker":
		q.worker = true
		q.patient = pick(s, false, true)
		q.job = pick(s, 0, 50*time.Second)
	}
	s.note("%s: %+v", name, q.setup)
	return q
}

func (q *target) act(what string) {
	s := q.s
	s.note("> %s: %s", q.name, what)
	switch what {
	case "one fails":
		q.nextFate = "fail"
	case "one dies":
		q.nextFate = "dead"
	case "pause":
		q.paused = true
		s.run(s.randomDuration(20*time.Second, 30*time.Minute))
		q.paused = false
		q.streak = 0
		q.resumedAt = s.now
		s.note("> %s: resume", q.name)
	case "partial repair": // single bad events remain
		q.receiver = "ok"
		q.retry()
	case "repair":
		q.receiver, q.share = pick(s, "ok", "ok", "flaky"), 0.04
		q.nextFate = ""
		for i := range q.events {
			q.events[i].fate = ""
		}
		q.retry()
	case "discard":
		q.events = slices.DeleteFunc(q.events, func(e event) bool { return e.dead || e.failingSince > 0 })
	case "flaky":
		q.receiver, q.share = what, pick(s, 0.04, 0.1, 0.2)
	default:
		q.receiver, q.share = what, pick(s, 0.1, 0.5, 0.9)
	}
}

// retry is `outlog retry`.
func (q *target) retry() {
	for i := range q.events {
		e := &q.events[i]
		e.due = 0
		if e.dead {
			e.dead, e.retried = false, true
			e.tries, e.failingSince = 0, 0
		}
	}
}

func (q *target) arrive() {
	s := q.s
	for range int(q.perCheck + s.random.Float64()) {
		q.head++
		e := event{position: q.head, aggregate: s.random.Int64N(q.aggregates), born: s.now, luck: s.random.Float64(), filtered: s.random.Float64() < q.filtered}
		if !e.filtered {
			e.fate, q.nextFate = q.nextFate, ""
		}
		q.events = append(q.events, e)
	}
}

func (q *target) answer(e *event) string {
	switch r := q.receiver; {
	case r == "down":
		return r
	case r == "broken", r == "flaky" && q.s.random.Float64() < q.share:
		return "fail"
	case (r == "fail" || r == "dead") && e.luck < q.share:
		return r
	}
	return cmp.Or(e.fate, "ok")
}

func (q *target) workerIsAway() bool { return q.worker && q.receiver == "down" }

// calls returns how many calls can end in this check.
func (q *target) calls() int {
	if q.paused || q.workerIsAway() {
		q.running = 0
		return 0
	}
	if q.job > 0 && (q.running > 0 || q.truth.hasDue) {
		q.running += CheckInterval
	}
	if q.running < q.job {
		return 0
	}
	q.running = 0
	calls := 100
	if q.receiver == "slow" { // half as fast as the events come, but a call at least every 20 s
		calls = int(q.perCheck*(1-q.filtered)/2/float64(q.batch) + q.s.random.Float64())
		if q.s.now/CheckInterval%4 == 0 || q.job > 0 {
			calls = max(calls, 1)
		}
	}
	if q.interval > 0 {
		gained := float64(CheckInterval) / float64(q.interval)
		q.allowance = min(q.allowance+gained, 1+gained)
		calls = min(calls, int(q.allowance))
	}
	return calls
}

// work follows deliveries.md: order within an aggregate, back-off, and probes that take old and untried events in turn.
// An outage fails a whole batch. Any other failure ends the batch, and is blamed on its own event.
func (q *target) work() {
	q.pass++
	now := q.s.now
	calls, room := q.calls(), 0 // room is that of the current call
	oldTurn := q.s.random.IntN(2) == 0
	kept := q.events[:0]
	for i := range q.events {
		e := &q.events[i]
		if calls+room == 0 {
			kept = append(kept, q.events[i:]...)
			break
		}
		probing := q.streak >= 20 || (q.streak >= 8 && q.last == "down")
		due := e.due <= now
		if probing && e.failingSince > 0 {
			due = oldTurn
		}
		switch {
		case e.filtered:
			continue
		case q.held[e.aggregate] == q.pass:
			if !e.parked {
				e.parked, e.after = true, q.done
			}
		case !e.dead && due:
			if room == 0 {
				calls--
				q.allowance--
				room = q.batch
			}
			room--
			if q.attempt(e, probing) {
				continue
			}
			if probing {
				calls = 0
			}
			if probing || q.last != "down" {
				room = 0
			}
		}
		q.held[e.aggregate] = q.pass
		kept = append(kept, *e)
	}
	q.events = kept
}

func (q *target) attempt(e *event, probe bool) (accepted bool) {
	q.last = q.answer(e)
	if q.last == "ok" {
		q.done++
		q.streak = 0
		return true
	}
	if e.failingSince == 0 {
		e.failingSince = q.s.now
		e.parked, e.after = true, q.done
		q.streak++
	}
	switch {
	case q.last == "dead":
		e.dead = true
		q.streak = 0
	case q.last == "fail" && !probe:
		e.due = q.s.now + 10*time.Second<<min(e.tries, 11)
		e.tries++
	}
	return false
}

// groundTruth is what the user could find out by looking at each event. Waits count from the last resume.
type groundTruth struct {
	failing, lasting, dead int64
	unread, late           int64         // of the events that wait only for their turn
	longest                time.Duration // wait of an event that is not dead or behind a dead one
	firstInTurn            int64         // the first event that waits only for its turn
	freshAggregates        int64         // that have begun to fail since the last success
	hasDue                 bool          // an event could be attempted
	retrying               bool          // an event that was dead is not finished yet
}

// measure sets the truth, and derives the facts as health.ConsumerFacts.flow does.
func (q *target) measure() {
	f := Facts{Successes: q.done, Head: q.head, MaxDelay: q.maxDelay, Paused: q.paused, MayStall: q.patient, Grace: q.interval}
	var t groundTruth
	var overdue int64
	now := q.s.now
	q.pass++
	for i := range q.events {
		e := &q.events[i]
		wait := now - max(e.born, q.resumedAt)
		blocked := q.held[e.aggregate] == q.pass
		if e.parked {
			q.held[e.aggregate] = q.pass
		}
		if e.parked && e.after == q.done && (blocked || e.failingSince > 0) {
			f.Stuck++
		}
		switch {
		case e.dead:
			t.dead++
			continue
		case e.failingSince > 0:
			t.failing++
			f.FailingFor = max(f.FailingFor, now-e.failingSince)
			if now-e.failingSince >= 5*time.Minute {
				t.lasting++
			}
			if e.after == q.done {
				t.freshAggregates++
			}
			if e.due < now {
				overdue = e.position
			}
		case e.parked && blocked:
			continue
		default:
			f.OldestWaitingID = cmp.Or(f.OldestWaitingID, int64(e.born))
			t.firstInTurn = cmp.Or(t.firstInTurn, e.position)
			if !e.parked {
				f.FirstUnread = cmp.Or(f.FirstUnread, e.position)
				t.unread++
			}
			if !e.parked && wait > q.maxDelay {
				t.late++
			}
		}
		f.FirstUndelivered = cmp.Or(f.FirstUndelivered, e.position)
		t.retrying = t.retrying || e.retried
		t.longest = max(t.longest, wait)
	}
	t.hasDue = t.firstInTurn != 0 || overdue != 0
	f.OldestAge = t.longest
	f.Failing, f.LongFailing = t.failing, t.lasting
	f.Dead, f.Redriving = t.dead, t.retrying
	f.NewlyFailingAggregates = min(t.freshAggregates, 2)
	f.ReceiverDown = q.last == "down" && t.failing > 0
	f.LastAttemptFailed = q.last != "ok" && q.last != ""
	if !f.LastAttemptFailed {
		f.Grace = max(f.Grace, q.running)
	}
	if q.workerIsAway() {
		f.OldestWaitingID = cmp.Or(f.OldestWaitingID, min(overdue, 1))
	}
	if t.late > 0 {
		f.Late = t.unread
	}
	q.facts, q.truth = f, t
}
