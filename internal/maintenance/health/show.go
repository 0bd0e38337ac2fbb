package health

import (
	"cmp"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/maintenance/health/rules"
)

// Evaluate returns the reasons for the given facts and a saved state, worst first. It is for callers
// other than the running node, such as commands. An empty result means that the log is healthy.
func Evaluate(f Facts, saved rules.State, others ...Reason) []Reason {
	seen := f.sight(others, saved)
	seen.Complete = false // Only the running node knows all its stages.
	return seen.show(saved.Judge(seen.Look), &f)
}

// reasonsToReport returns the reasons that users see, worst first. state must already include this
// observation.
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

// isOpenOnlyForDeadEvents reports whether an incident stays open only because its events have died.
// The reason EventsDead already reports those.
func (seen sighting) onlyDied(k rules.Key, i rules.Incident) bool {
	facts := seen.Stages[k.Stage]
	return facts != nil && facts.Stuck > 0 && facts.Aside > 0 && !i.Owed && !i.NeedsProof
}

// notRecoveredReason describes an open incident that has no visible cause. The reason needs attention
// while the incident has unfinished work, or while the running node cannot check the stage.
// Otherwise it is a note.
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
		advice = "configure it again, or give up its events with `outlog targets remove " +
			human.ShellQuote(subject) + "`"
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

// formatTime formats a time for a message. It leaves out the date if that is today.
func clock(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 UTC")
	}
	return t.Format("2006-01-02 15:04 UTC")
}
