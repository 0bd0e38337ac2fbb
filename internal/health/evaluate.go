package health

import (
	"cmp"
	"slices"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/health/rules"
)

// Evaluate returns the reasons for the given facts and a saved state, worst first. It is for
// callers other than the running node, such as commands. An empty result means that the log is
// healthy.
func Evaluate(facts Facts, saved rules.State, otherReasons ...Reason) []Reason {
	observed := facts.observe(otherReasons, saved)
	observed.Complete = false // Only the running node knows all its stages.
	return observed.reasonsToReport(saved.Advance(observed.CheckResult), &facts)
}

// reasonsToReport returns the problems that users see after a health check, worst first: those that
// have lasted long enough, and the incidents that have not ended yet. state must already include
// this check.
func (o observation) reasonsToReport(state rules.State, nodeFacts *Facts) []Reason {
	reasons := o.visibleReasons(state)
	levelByIncident := map[rules.Key]Level{}
	for _, r := range reasons {
		levelByIncident[r.incidentKey()] = max(levelByIncident[r.incidentKey()], r.Level())
	}

	// If a stage is stalled, leave out its lesser reasons about the flow of events, such as that it
	// is failing or late.
	reasons = slices.DeleteFunc(reasons, func(r Reason) bool {
		isFlowCritical := r.cause().Topic == rules.FlowTopic && levelByIncident[r.incidentKey()] == Critical
		return isFlowCritical && r.Level() < Critical
	})

	// An open incident that no other reason explains is shown as not recovered.
	for _, key := range rules.SortedKeys(state.Incidents) {
		incident := state.Incidents[key]
		if incident.Open && levelByIncident[key] == OK && !o.isOpenOnlyForDeadEvents(key, incident) {
			reasons = append(reasons, o.notRecoveredReason(key, incident, nodeFacts))
		}
	}
	return SortAndDeduplicate(reasons)
}

// visibleReasons hides the problems that have not lasted long enough to be reported. Some kinds are
// shown meanwhile as notes, at the level OK. A reason that has no start time gets the time at which
// a health check first found it.
func (o observation) visibleReasons(state rules.State) []Reason {
	visible := []Reason{}
	for _, reason := range o.reasons {
		timer, hasTimer := state.Timers[reason.timerKey()]
		if !hasTimer { // The reason's stage was not checked.
			timer = rules.Timer{Cause: reason.cause()}
		}
		reason.Since = cmp.Or(reason.Since, timeOrNil(timer.Since))

		if timer.IsVisible() {
			visible = append(visible, reason)
		} else if reason.kind != nil && reason.kind.startsAsNote {
			visible = append(visible, reason.withLevel(OK))
		}
	}
	return visible
}

// isOpenOnlyForDeadEvents reports whether an incident stays open only because its events have died.
// The reason EventsDead already reports those.
func (o observation) isOpenOnlyForDeadEvents(key rules.Key, incident rules.Incident) bool {
	stageFacts := o.Stages[key.Stage]
	hasNewDeadEvents := stageFacts != nil && stageFacts.Stuck > 0 && stageFacts.Dead > 0
	return hasNewDeadEvents && !incident.HasUnfinishedWork && !incident.NeedsSuccess
}

// notRecoveredReason describes an incident that is still open although its cause is no longer seen,
// and says what will end it. The reason is a warning while the incident's events are undelivered,
// or while the running node cannot check the stage. Otherwise it is only a note.
func (o observation) notRecoveredReason(key rules.Key, incident rules.Incident, nodeFacts *Facts) Reason {
	stageFacts := o.Stages[key.Stage] // nil if the stage could not be checked
	subject, isConsumer := ConsumerName(key.Stage)
	if !isConsumer {
		subject = "it"
	}

	theIncident := "the incident that began at " + formatTime(incident.Since, nodeFacts.Now)
	detail := subject + " has not recovered from " + theIncident
	advice := "the incident ends with its next success"
	switch {
	case nodeFacts.Stopped:
		advice = "start outlog or the Go program to check whether it has recovered"
	case stageFacts == nil:
		detail = subject + " has not been seen to recover from " + theIncident
		advice = "the incident ends when a check finds it working"
	case stageFacts.Removed && isConsumer:
		detail = subject + " is not running, and has not recovered from " + theIncident
		advice = "add it again, or give up its events with `outlog targets remove " +
			human.ShellQuote(subject) + "`"
	case stageFacts.Paused:
		detail += "; the incident is acknowledged"
		advice = "the incident ends when it is resumed and has caught up"
	case incident.HasUnfinishedWork:
		detail = subject + " has not finished the events of " + theIncident
		advice = "the incident ends when they are delivered or discarded"
	case stageFacts.AwaitsRun:
		advice = "the incident ends when a run of its schedule succeeds; `outlog run-now NAME` requests one"
	}

	reason := NotRecovered.ReasonSince(key.Stage, incident.Since, detail, advice)
	mayStillFail := stageFacts == nil && !nodeFacts.Stopped && incident.Level > rules.OK
	if mayStillFail || incident.IsUnrecovered() {
		return reason
	}
	return reason.withLevel(OK)
}

// formatTime formats a time for a message. It leaves out the date if that is today.
func formatTime(t, now time.Time) string {
	t, now = t.UTC(), now.UTC()
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 UTC")
	}
	return t.Format("2006-01-02 15:04 UTC")
}
