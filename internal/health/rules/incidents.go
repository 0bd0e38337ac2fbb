package rules

import "time"

// CheckResult is the input that one health check gives to the rules.
type CheckResult struct {
	// Stages has the facts of each stage. A nil value means that the stage could not be checked.
	Stages map[string]*Facts
	// Complete is true if a stage that is missing from Stages no longer exists. Otherwise such a
	// stage counts as not checked.
	Complete bool
	// Elapsed is the monotonic time since the last check. If it is zero, no timer advances.
	Elapsed time.Duration
	// At is the time of the check. It is only displayed; no rule depends on it.
	At time.Time
}

// HasChecked reports whether the result has a stage's facts, or shows that the stage is gone.
func (r CheckResult) HasChecked(stage string) bool {
	facts, isListed := r.Stages[stage]
	if !isListed {
		return r.Complete
	}
	return facts != nil
}

// Advance applies a health check to the state, and returns the new state. It updates how long each
// problem has lasted, then the incidents, and then the timers for notifications.
func (s State) Advance(result CheckResult) State {
	// A gap of more than two intervals means that the process was suspended, and has observed
	// nothing meanwhile.
	result.Elapsed = min(result.Elapsed, 2*CheckInterval)

	next := s
	next.Timers = s.advanceTimers(result)
	next.Incidents = s.advanceIncidents(next.Timers, result)
	for _, incident := range next.Incidents {
		next.LastSerial = max(next.LastSerial, incident.Serial)
	}

	// An incident is reported again when it affects ten times as many events. That growth is measured
	// from its lowest count since the last notification.
	next.Notified = next.WithLoweredCounts(s.Notified)

	next.SinceLastMessage, next.UnreportedFor = 0, 0
	if len(s.Notified) > 0 {
		next.SinceLastMessage = s.SinceLastMessage + result.Elapsed
	}
	if len(s.unreportedIncidents()) > 0 {
		next.UnreportedFor = s.UnreportedFor + result.Elapsed
	}
	return next
}

// advanceIncidents opens, updates and ends incidents after a health check, given the new timers of
// their causes. The incidents of stages that were not checked stay as they are.
func (s State) advanceIncidents(timers map[Key]Timer, result CheckResult) map[Key]Incident {
	incidents := map[Key]Incident{}
	worst := s.worstCauses(timers)
	for key := range unionOfKeys(s.Incidents, s.Notified, worst) {
		incident := s.Incidents[key]
		if result.HasChecked(key.Stage) {
			facts := result.Stages[key.Stage]
			incident = incident.advance(key.topic(), worst[key], facts, result.Elapsed, s.LastSerial+1)
		}

		// An incident that has ended is kept until its end is reported, and while it may flap.
		_, wasNotified := s.Notified[key]
		if incident.Open || wasNotified || incident.Occurrences > 0 {
			incidents[key] = incident
		}
	}
	return incidents
}

// advanceTimers measures how long each problem has lasted. It returns a timer for each cause that
// this check has found. The timers of stages that were not checked stay as they are.
func (s State) advanceTimers(result CheckResult) map[Key]Timer {
	timers := map[Key]Timer{}
	for key, timer := range s.Timers {
		if !result.HasChecked(key.Stage) {
			timers[key] = timer
		}
	}

	for stage, facts := range result.Stages {
		if facts == nil {
			continue
		}
		for _, cause := range facts.Causes() {
			key := TimerKey(stage, cause)
			timer, isRunning := s.Timers[key]
			if !isRunning {
				timer, isRunning = s.replacedTimer(stage, cause, facts)
				timer.continueFor(cause, result.Elapsed)
			}
			if isRunning && !timer.shouldRestart(facts) {
				timer.HeldFor += result.Elapsed
			} else {
				timer = Timer{Since: result.At}
			}
			timer.recordFacts(cause, facts)
			timers[key] = timer
		}
	}
	return timers
}

// replacedTimer returns the timer that a new cause continues, if a cause of its topic has just ended that was at least
// as bad. An outage whose cause changes would otherwise end its incident, or never open one. The topics about events are
// left out, because their incidents last until the events are delivered.
func (s State) replacedTimer(stage string, cause Cause, facts *Facts) (longest Timer, ok bool) {
	if cause.Topic == "" || cause.Topic.isAboutEvents() {
		return Timer{}, false
	}

	for key, timer := range s.Timers {
		isSameProblem := key.Stage == stage && timer.Cause.Topic == cause.Topic && timer.Cause.Level >= cause.Level
		if isSameProblem && !facts.Has(timer.Cause) && (!ok || timer.HeldFor > longest.HeldFor) {
			longest, ok = timer, true
		}
	}
	return longest, ok
}

// continueFor adapts a timer to the cause that takes it over. After a confirmed cause, the new one is visible at once.
// Otherwise a shorter VisibleAfter counts from this check, unless the former cause would have been visible earlier.
func (t *Timer) continueFor(cause Cause, elapsed time.Duration) {
	if t.timeUntilConfirmed() <= 0 {
		t.HeldFor = max(t.HeldFor, cause.VisibleAfter)
	}

	formerWait := t.Cause.VisibleAfter + t.Grace
	t.Grace = max(0, min(t.HeldFor+elapsed, formerWait-cause.VisibleAfter))
}

// recordFacts updates the timer that measures how long a problem has lasted. It stores the stage's
// progress for the next check to compare, and the grace period: extra time before the problem is
// reported, for an expected wait such as a slow attempt.
func (t *Timer) recordFacts(cause Cause, facts *Facts) {
	t.Cause = cause
	t.Successes = facts.Successes
	t.OldestWaitingID = facts.OldestWaitingID

	// One event must keep failing. Brief failures of one event after another do not add up.
	if cause == Failing {
		t.HeldFor = min(t.HeldFor, facts.FailingFor)
	}

	// Only a failure takes a grace period back. The end of an attempt does not, because a check
	// may run between that end and the moment at which the success is counted.
	if facts.LastAttemptFailed {
		t.Grace = 0
	}
	if cause.VisibleAfter > 0 {
		t.Grace = max(t.Grace, facts.Grace)
	}
	if facts.AwaitsLongAttempt && (cause == Stalled || cause == AllFailing) {
		t.Grace = max(t.Grace, t.HeldFor)
	}
}

// shouldRestart reports whether the stage has made progress that contradicts the timer's cause.
func (t Timer) shouldRestart(facts *Facts) bool {
	hasSucceeded := facts.Successes != t.Successes
	if t.Cause.NeedsSuccess && hasSucceeded {
		return true
	}

	// A stage can also advance without a success: a filter skips an event, or a worker postpones
	// it.
	hasAdvanced := facts.OldestWaitingID != t.OldestWaitingID &&
		facts.NewlyFailingAggregates == 0 &&
		!facts.ReceiverDown
	return t.Cause == Stalled && hasAdvanced
}

// worstCauses picks the cause that determines each incident's level: the worst of those that have
// lasted long enough to be shown. It returns their timers by incident.
func (s State) worstCauses(timers map[Key]Timer) map[Key]*Timer {
	worst := map[Key]*Timer{}
	for timerKey, timer := range timers {
		key := IncidentKey(timerKey.Stage, timer.Cause.Topic)

		// A cause that has lasted less than ConfirmTime may be a blip. It can keep an incident at its
		// level, but cannot open or raise it.
		if timer.timeUntilConfirmed() > 0 {
			timer.Cause.Level = min(timer.Cause.Level, s.Incidents[key].Level)
		}
		if timer.canOpenIncident() && timer.IsVisible() && timer.isWorseThan(worst[key]) {
			worst[key] = &timer
		}
	}
	return worst
}

// isWorseThan orders timers by level, and then by age and name, so that the result is repeatable.
func (t Timer) isWorseThan(other *Timer) bool {
	switch {
	case other == nil:
		return true
	case t.Cause.Level != other.Cause.Level:
		return t.Cause.Level > other.Cause.Level
	case t.HeldFor != other.HeldFor:
		return t.HeldFor > other.HeldFor
	}
	return t.Cause.Name > other.Cause.Name
}

// advance returns an incident after a health check. The incident opens or rises as soon as it has a
// worse cause. It ends once it has no cause and its events are delivered. In between, it falls from
// Critical to Degraded when an improvement has lasted for SettleTime.
//
// worst is the timer of its worst cause, or nil if there is none. facts is nil if the stage no
// longer exists, which ends the incident. nextSerial numbers a rise, so that each is reported once.
func (i Incident) advance(topic Topic, worst *Timer, facts *Facts, elapsed time.Duration, nextSerial int64) Incident {
	if facts == nil {
		facts = &Facts{}
		i.NeedsSuccess = false
	}
	previous := i

	causeLevel := OK
	if worst != nil {
		causeLevel = worst.Cause.Level
		i.recordCause(worst.Cause, facts)
	}
	isRising := causeLevel > previous.Level
	i.CausePresent = worst != nil && causeLevel >= previous.Level
	i.updateUnfinishedWork(topic, facts)
	i.updateCounts(topic, facts, isRising)

	i.SteadyFor += elapsed
	if causeLevel < previous.Level && i.hasCaughtUp(facts) {
		i.ImprovedFor += elapsed
	} else {
		i.ImprovedFor = 0
	}

	switch {
	case isRising:
		i.raise(worst, previous.Open, nextSerial)
	case worst == nil && i.hasRecovered(topic, facts):
		i.Open = false
		i.Level = OK
		i.NeedsSuccess = false
	case facts.Paused:
		// A pause acknowledges the incident. It stays open, even at the level OK.
		i.Level = causeLevel
	case topic == OperatorTopic && worst == nil && facts.AwaitsRun && !i.HasUnfinishedWork:
		// So does the discard of a dead run. The next dead event then causes an alarm of its own.
		i.Level = OK
	case facts.Removed || i.ImprovedFor >= SettleTime:
		// A critical incident falls to Degraded, unless its cause is still critical.
		i.Level = max(causeLevel, min(previous.Level, Degraded))
	}

	if worst != nil && causeLevel >= i.Level {
		i.Cause = worst.Cause.Name
	}
	i.recordTransition(previous, facts.Paused)
	return i
}

// recordCause opens the incident, or keeps it open, and records what must happen before it can end.
// All events that are now in the log must be delivered, and for some causes the stage's count of
// successes must change. A lesser cause does not extend the range of events.
func (i *Incident) recordCause(cause Cause, facts *Facts) {
	i.Open = true
	if cause.Level >= i.Level {
		i.AffectedThrough = facts.Head
	}
	if cause.NeedsSuccess {
		i.NeedsSuccess = true
		i.Successes = facts.Successes
	}
}

// updateUnfinishedWork determines whether the incident must stay open because some of its events
// are undelivered. Its events are those up to the position AffectedThrough.
func (i *Incident) updateUnfinishedWork(topic Topic, facts *Facts) {
	if topic == FlowTopic && facts.Paused && i.Open {
		i.AffectedThrough = facts.Head // The events that a pause holds back must be delivered too.
	}
	i.AffectedThrough = min(i.AffectedThrough, facts.Head) // The log may have been restored from a backup.

	hasAffectedBacklog := facts.FirstUndelivered != 0 && facts.FirstUndelivered <= i.AffectedThrough
	i.HasUnfinishedWork = i.Open && topic.isAboutEvents() && hasAffectedBacklog
}

// updateCounts records how many dead, failing or late events the incident affects. A tenfold
// increase causes another notification. isRising is true if the incident's level is about to rise.
func (i *Incident) updateCounts(topic Topic, facts *Facts, isRising bool) {
	switch topic {
	case OperatorTopic:
		// The count does not fall during a redrive, because the events may die again.
		if !facts.Redriving || facts.Dead > i.Count {
			i.Count = facts.Dead
		}
	case FlowTopic:
		i.Late = facts.Late
		i.NewestBrokenTenant = max(i.NewestBrokenTenant, facts.NewestBrokenTenant)

		// The count follows the failing events downwards at once. It goes up only with the level, or if
		// ten times as many events have each failed for a long time, so brief failures cause no message.
		if isRising || facts.Failing < i.Count || hasMultiplied(facts.LongFailing, i.Count) {
			i.Count = facts.Failing
		}
	}
}

// hasCaughtUp reports whether the stage works well enough for the incident's level to fall. If the
// incident needs a success, there must have been one, and an attempt for each affected event.
func (i Incident) hasCaughtUp(facts *Facts) bool {
	if !i.NeedsSuccess {
		return true
	}

	hasSucceeded := facts.Successes != i.Successes
	hasTriedAll := facts.FirstUnread == 0 || facts.FirstUnread > i.AffectedThrough
	return hasSucceeded && hasTriedAll
}

// hasRecovered reports whether an incident that no longer has a cause can end.
func (i Incident) hasRecovered(topic Topic, facts *Facts) bool {
	awaitsSuccess := i.NeedsSuccess && facts.Successes == i.Successes
	// Events that die leave the backlog, but that is no recovery.
	hasStuckEvents := topic == FlowTopic && facts.Stuck > 0
	awaitsRun := topic.isAboutEvents() && facts.AwaitsRun
	return !i.HasUnfinishedWork && !awaitsSuccess && !hasStuckEvents && !awaitsRun
}

// raise lifts the incident to the level of a timer's cause. serial numbers this rise, so that it
// can be told from an earlier rise that was already reported.
func (i *Incident) raise(timer *Timer, wasOpen bool, serial int64) {
	// Only an opening or a relapse counts towards flapping. A first step from Degraded to Critical
	// does not, nor does the rise after a paused target is resumed.
	hasFallenSinceLastRise := i.Serial == 0
	isRelapse := hasFallenSinceLastRise && i.Level > OK
	if !wasOpen || isRelapse {
		i.Occurrences++
	}

	i.Level = timer.Cause.Level
	i.Since = timer.Since
	i.Serial = serial
}

// recordTransition updates the fields that detect relapses and flapping, given the incident as it
// was before the check.
func (i *Incident) recordTransition(previous Incident, isPaused bool) {
	hasImproved := i.Level < previous.Level && !isPaused
	if hasImproved {
		i.Serial = 0 // The next rise then counts as a relapse.
	}

	if i.Level != previous.Level || i.Open != previous.Open {
		i.SteadyFor = 0
		i.ImprovedFor = 0
	}
	if i.SteadyFor >= FlapResetTime {
		i.Occurrences = 0
	}
}

func unionOfKeys(incidents, notified map[Key]Incident, worst map[Key]*Timer) map[Key]bool {
	keys := map[Key]bool{}
	for k := range incidents {
		keys[k] = true
	}
	for k := range notified {
		keys[k] = true
	}
	for k := range worst {
		keys[k] = true
	}
	return keys
}
