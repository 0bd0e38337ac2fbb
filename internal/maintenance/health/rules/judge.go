package rules

import "time"

// CheckResult is the input that one health check gives to the rules.
type Look struct {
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
func (l Look) Sees(stage string) bool {
	f, listed := l.Stages[stage]
	if !listed {
		return l.Complete
	}
	return f != nil
}

// Advance returns the state after a health check.
func (s State) Judge(l Look) State {
	// A longer gap means that the process was suspended, and has observed nothing meanwhile.
	l.Elapsed = min(l.Elapsed, 2*Check)

	next := s
	next.Timers = s.advanceTimers(l)
	next.Incidents = map[Key]Incident{}
	worst := s.worstCauses(next.Timers)
	for k := range keysOf(s.Incidents, s.Told, worst) {
		i := s.Incidents[k]
		if l.Sees(k.Stage) {
			i = i.follow(Topic(k.Name), worst[k], l.Stages[k.Stage], l.Elapsed, s.Serial+1)
		}

		// An incident that has ended is kept until its end is reported, and while it may flap.
		_, wasNotified := s.Told[k]
		if i.Open || wasNotified || i.Rises > 0 {
			next.Incidents[k] = i
			next.Serial = max(next.Serial, i.Serial)
		}
	}

	next.Told = next.Lowered(s.Told)
	next.Silent, next.Gathered = 0, 0
	if len(s.Told) > 0 {
		next.Silent = s.Silent + l.Elapsed
	}
	if len(s.news()) > 0 {
		next.Gathered = s.Gathered + l.Elapsed
	}
	return next
}

// advanceTimers returns a timer for each cause that holds. The timers of stages that were not checked
// stay as they are.
func (s State) advanceTimers(l Look) map[Key]Timer {
	timers := map[Key]Timer{}
	for k, t := range s.Timers {
		if !l.Sees(k.Stage) {
			timers[k] = t
		}
	}

	for stage, f := range l.Stages {
		if f == nil {
			continue
		}
		for _, c := range f.Causes() {
			k := Key{Stage: stage, Name: c.Name}
			t, isRunning := s.Timers[k]
			if isRunning && !t.restarts(f) {
				t.Held += l.Elapsed
			} else {
				t = Timer{Since: l.At}
			}
			t.recordFacts(c, f)
			timers[k] = t
		}
	}
	return timers
}

// recordFacts updates the timer of a cause with the latest facts of its stage.
func (t *Timer) recordFacts(cause Cause, facts *Facts) {
	t.Cause = cause
	t.Done = facts.Done
	t.Waiting = facts.Waiting

	// One event must keep failing. Brief failures of one event after another do not add up.
	if cause == Failing {
		t.Held = min(t.Held, facts.FailingFor)
	}

	// Only a failure takes a grace period back. The end of an attempt does not, because a check
	// may run between that end and the moment at which the success is counted.
	if facts.Failed {
		t.Grace = 0
	}
	if cause.After > 0 {
		t.Grace = max(t.Grace, facts.Grace)
	}
}

// shouldRestart reports whether the stage has made progress that contradicts the timer's cause.
func (t Timer) restarts(f *Facts) bool {
	hasSucceeded := f.Done != t.Done
	if t.Cause.Proof && hasSucceeded {
		return true
	}

	// A stage can also advance without a success: a filter skips an event, or a worker postpones it.
	hasAdvanced := f.Waiting != t.Waiting && f.Fresh == 0 && !f.Refused
	return t.Cause == Stalled && hasAdvanced
}

// worstCauses returns the timer of the worst visible cause for each incident, by stage and topic.
func (s State) worstCauses(timers map[Key]Timer) map[Key]*Timer {
	worst := map[Key]*Timer{}
	for timed, t := range timers {
		k := Key{Stage: timed.Stage, Name: string(t.Cause.Topic)}

		// An unconfirmed cause can keep an incident at its level, but cannot open or raise it.
		if t.untilConfirmed() > 0 {
			t.Cause.Level = min(t.Cause.Level, s.Incidents[k].Level)
		}
		if t.counts() && t.Shows() && t.isWorseThan(worst[k]) {
			worst[k] = &t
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
	case t.Held != other.Held:
		return t.Held > other.Held
	}
	return t.Cause.Name > other.Cause.Name
}

// advance returns the incident after a health check.
//
// worst is the timer of the topic's worst cause, or nil if there is none. facts is nil if the stage
// no longer exists, which ends the incident. If the level rises, the incident gets nextSerial.
func (i Incident) follow(topic Topic, worst *Timer, facts *Facts, elapsed time.Duration, nextSerial int64) Incident {
	if facts == nil {
		facts = &Facts{}
		i.NeedsProof = false
	}
	previous := i

	causeLevel := OK
	if worst != nil {
		causeLevel = worst.Cause.Level
		i.note(worst.Cause, facts)
	}
	isRising := causeLevel > previous.Level
	i.Present = worst != nil && causeLevel >= previous.Level
	i.updateUnfinishedWork(topic, facts)
	i.resize(topic, facts, isRising)

	i.Steady += elapsed
	if causeLevel < previous.Level && i.hasCaughtUp(facts) {
		i.Calm += elapsed
	} else {
		i.Calm = 0
	}

	switch {
	case isRising:
		i.raise(worst, previous.Open, nextSerial)
	case worst == nil && i.hasRecovered(topic, facts):
		i.Open = false
		i.Level = OK
		i.NeedsProof = false
	case facts.Paused:
		// A pause acknowledges the incident. It stays open, even at the level OK.
		i.Level = causeLevel
	case facts.Removed, i.Calm >= Settle:
		// A critical incident falls to Degraded, unless its cause is still critical.
		i.Level = max(causeLevel, min(previous.Level, Degraded))
	}

	if worst != nil && causeLevel >= i.Level {
		i.Cause = worst.Cause.Name
	}
	i.recordTransition(previous, facts.Paused)
	return i
}

// recordCause opens the incident, and records what must happen before it can end.
func (i *Incident) note(cause Cause, facts *Facts) {
	i.Open = true
	if cause.Level >= i.Level {
		i.Mark = facts.Head
	}
	if cause.Proof {
		i.NeedsProof = true
		i.Done = facts.Done
	}
}

// updateUnfinishedWork determines whether the backlog still has events that the incident affected.
func (i *Incident) updateUnfinishedWork(topic Topic, facts *Facts) {
	if topic == Flow && facts.Paused && i.Open {
		i.Mark = facts.Head // The events that a pause holds back must be delivered too.
	}
	i.Mark = min(i.Mark, facts.Head) // The log may have been restored from a backup.

	isAboutEvents := topic == Flow || topic == SetAside
	hasAffectedBacklog := facts.Floor != 0 && facts.Floor <= i.Mark
	i.Owed = i.Open && isAboutEvents && hasAffectedBacklog
}

// updateCounts records how many events the incident affects. A large increase causes a message.
func (i *Incident) resize(topic Topic, facts *Facts, isRising bool) {
	switch topic {
	case SetAside:
		// The count does not fall during a redrive, because the events may die again.
		if !facts.Retrying || facts.Aside > i.Count {
			i.Count = facts.Aside
		}
	case Flow:
		i.Late = facts.Late

		// The count includes all failing events, like a message does. But while the level stays
		// the same, it increases only if many events have each been failing for a long time.
		if isRising || facts.Failing < i.Count || grown(facts.Lasting, i.Count) {
			i.Count = facts.Failing
		}
	}
}

// hasCaughtUp reports whether the stage works well enough for the incident's level to fall. If the
// incident needs a success, there must have been one, and an attempt for each affected event.
func (i Incident) hasCaughtUp(facts *Facts) bool {
	if !i.NeedsProof {
		return true
	}

	hasSucceeded := facts.Done != i.Done
	hasTriedAll := facts.Unread == 0 || facts.Unread > i.Mark
	return hasSucceeded && hasTriedAll
}

// hasRecovered reports whether an incident that no longer has a cause can end.
func (i Incident) hasRecovered(topic Topic, facts *Facts) bool {
	awaitsSuccess := i.NeedsProof && facts.Done == i.Done
	// Events that die leave the backlog, but that is no recovery.
	hasStuckEvents := topic == Flow && facts.Stuck > 0
	return !i.Owed && !awaitsSuccess && !hasStuckEvents
}

// raise lifts the incident to the level of a timer's cause.
func (i *Incident) raise(timer *Timer, wasOpen bool, serial int64) {
	// Only an opening or a relapse counts towards flapping. A first step from Degraded to Critical
	// does not, nor does the rise after a paused target is resumed.
	isRelapse := i.Serial == 0 && i.Level > OK
	if !wasOpen || isRelapse {
		i.Rises++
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
		i.Serial = 0
	}

	if i.Level != previous.Level || i.Open != previous.Open {
		i.Steady = 0
		i.Calm = 0
	}
	if i.Steady >= FlapQuiet {
		i.Rises = 0
	}
}

func keysOf(incidents, told map[Key]Incident, worst map[Key]*Timer) map[Key]bool {
	keys := map[Key]bool{}
	for k := range incidents {
		keys[k] = true
	}
	for k := range told {
		keys[k] = true
	}
	for k := range worst {
		keys[k] = true
	}
	return keys
}
