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
	list := seen.visibleReasons(s)
	levels := map[rules.Key]Level{}
	for _, r := range list {
		levels[r.incident()] = max(levels[r.incident()], r.Level())
	}

	// A stalled stage is also failing and late. Those reasons add nothing.
	list = slices.DeleteFunc(list, func(r Reason) bool {
		isFlowCritical := r.cause().Topic == rules.Flow && levels[r.incident()] == Critical
		return isFlowCritical && !r.NotReady
	})

	// An open incident that no other reason explains is shown as not recovered.
	for _, k := range rules.Sorted(s.Incidents) {
		i := s.Incidents[k]
		if i.Open && levels[k] == OK && !seen.onlyDied(k, i) {
			list = append(list, seen.notRecovered(k, i, f))
		}
	}
	return Sort(list)
}

// visibleReasons returns the observed reasons whose causes have held for long enough. It includes
// the others as notes if their kind asks for that. A reason without a Since gets its timer's.
func (seen sighting) visibleReasons(s rules.State) []Reason {
	visible := []Reason{}
	for _, reason := range seen.reasons {
		timer, hasTimer := s.Timers[reason.timer()]
		if !hasTimer { // The reason's stage was not checked.
			timer = rules.Timer{Cause: reason.cause()}
		}
		reason.Since = cmp.Or(reason.Since, timeOrNil(timer.Since))

		if timer.Shows() {
			visible = append(visible, reason)
		} else if reason.kind != nil && reason.kind.noteAtFirst {
			visible = append(visible, reason.at(OK))
		}
	}
	return visible
}

// isOpenOnlyForDeadEvents reports whether an incident stays open only because its events have died.
// The reason EventsDead already reports those.
func (seen sighting) onlyDied(k rules.Key, i rules.Incident) bool {
	facts := seen.Stages[k.Stage]
	hasNewDeadEvents := facts != nil && facts.Stuck > 0 && facts.Aside > 0
	return hasNewDeadEvents && !i.Owed && !i.NeedsProof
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

	trouble := "the incident that began at " + clock(i.Since, f.Now)
	detail := subject + " has not recovered from " + trouble
	advice := "the incident ends with its next success"
	switch {
	case f.Stopped:
		advice = "start outlog to check whether it has recovered"
	case facts == nil:
		detail = subject + " has not been seen to recover from " + trouble
		advice = "the incident ends when a check finds it working"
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

	reason := NotRecovered.OfSince(k.Stage, i.Since, detail, advice)
	mayStillFail := facts == nil && !f.Stopped && i.Level > rules.OK
	if mayStillFail || i.Unrecovered() {
		return reason
	}
	return reason.at(OK)
}

// formatTime formats a time for a message. It leaves out the date if that is today.
func clock(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 UTC")
	}
	return t.Format("2006-01-02 15:04 UTC")
}
