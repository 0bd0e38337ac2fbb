package health

import (
	"cmp"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health/rules"
)

// Evaluate returns the reasons for some facts and a saved state, in the order of Sort. It is for a
// reader that is not the running node. An empty list is a healthy log.
func Evaluate(f Facts, saved rules.State, others ...Reason) []Reason {
	seen := f.sight(others, saved)
	seen.Complete = false // only the node knows its other stages
	return seen.show(saved.Judge(seen.Look), &f)
}

// show returns the reasons of a sighting at the levels that the timers give them, and one for each
// incident that is open without a reason. s has judged the sighting.
func (seen sighting) show(s rules.State, f *Facts) []Reason {
	list := []Reason{}
	for _, r := range seen.reasons {
		t, timed := s.Timers[r.timer()]
		if !timed { // its stage was not looked at
			t = rules.Timer{Cause: r.cause()}
		}
		r.Since = cmp.Or(r.Since, timeOrNil(t.Since))
		if t.Shows() {
			list = append(list, r)
		} else if r.kind != nil && r.kind.noteAtFirst {
			list = append(list, r.at(OK))
		}
	}
	levels := map[rules.Key]Level{}
	for _, r := range list {
		levels[r.incident()] = max(levels[r.incident()], r.Level())
	}
	// A stage that stands still is also failing and late, which says nothing more.
	list = slices.DeleteFunc(list, func(r Reason) bool {
		return r.cause().Topic == rules.Flow && !r.NotReady && levels[r.incident()] == Critical
	})
	for _, k := range rules.Sorted(s.Incidents) {
		if i := s.Incidents[k]; i.Open && levels[k] == OK && !seen.onlyDied(k, i) {
			list = append(list, seen.notRecovered(k, i, f))
		}
	}
	return Sort(list)
}

// onlyDied reports whether an incident is open only because its events have died, which has a reason of its own.
func (seen sighting) onlyDied(k rules.Key, i rules.Incident) bool {
	facts := seen.Stages[k.Stage]
	return facts != nil && facts.Stuck > 0 && facts.Aside > 0 && !i.Owed && !i.NeedsProof
}

// notRecovered describes an open incident that has no cause which shows. It needs attention while its
// work is unfinished, or while the running node cannot tell.
func (seen sighting) notRecovered(k rules.Key, i rules.Incident, f *Facts) Reason {
	facts := seen.Stages[k.Stage]
	subject, isConsumer := ConsumerOf(k.Stage)
	if !isConsumer {
		subject = "it"
	}
	trouble := "the trouble that began at " + clock(i.Since, f.Now)
	detail, advice := subject+" has not recovered from "+trouble, "the incident ends with its next success"
	switch {
	case f.Stopped:
		advice = "start outlog, which finds out whether the trouble is over"
	case facts == nil:
		detail, advice = subject+" has not been seen to recover from "+trouble, "the incident ends when a check finds it working"
	case facts.Removed && isConsumer:
		detail = subject + " is not running, and has not recovered from " + trouble
		advice = "configure it again, or give up its events with `outlog targets remove " + human.ShellQuote(subject) + "`"
	case facts.Paused:
		detail += "; the incident is acknowledged"
		advice = "the incident ends when it is resumed and has caught up"
	case i.Owed:
		detail = subject + " has not finished the events of " + trouble
		advice = "the incident ends when they are delivered or discarded"
	}
	r := NotRecovered.OfSince(k.Stage, i.Since, detail, advice)
	if unknown := facts == nil && !f.Stopped && i.Level > rules.OK; !unknown && !i.Unrecovered() {
		return r.at(OK)
	}
	return r
}

// clock writes a time for a message: with its date only if it was not today.
func clock(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 UTC")
	}
	return t.Format("2006-01-02 15:04 UTC")
}
