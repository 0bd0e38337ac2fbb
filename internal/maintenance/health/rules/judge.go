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
		if _, told := s.Told[k]; told || i.Open || i.Rises > 0 {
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
			k := Key{stage, c.Name}
			t, ran := s.Timers[k]
			if ran && !t.restarts(f) {
				t.Held += l.Elapsed
			} else {
				t = Timer{Since: l.At}
			}
			if c == Failing { // items that fail one after another do not add up
				t.Held = min(t.Held, f.FailingFor)
			}
			t.Cause = c
			t.Done, t.Waiting = f.Done, f.Waiting
			if f.Failed {
				t.Grace = 0
			}
			if c.After > 0 {
				t.Grace = max(t.Grace, f.Grace)
			}
			timers[k] = t
		}
	}
	return timers
}

// restarts reports whether a stage has made progress that the timer's cause denies. Work may
// move on without a success: a filter skips it, or a worker postpones it.
func (t Timer) restarts(f *Facts) bool {
	succeeded := f.Done != t.Done
	movedOn := f.Waiting != t.Waiting && f.Fresh == 0 && !f.Refused
	return (t.Cause.Proof && succeeded) || (t.Cause == Stalled && movedOn)
}

// worstCauses returns the timer of the worst visible cause for each incident, by stage and topic.
func (s State) worstCauses(timers map[Key]Timer) map[Key]*Timer {
	worst := map[Key]*Timer{}
	for timed, t := range timers {
		k := Key{timed.Stage, string(t.Cause.Topic)}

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

// follow returns the incident after a check. t has the worst cause of its topic, or is nil. f is nil
// for a stage that no longer exists, which owes nothing. serial is that of a rise.
func (i Incident) follow(topic Topic, t *Timer, f *Facts, elapsed time.Duration, serial int64) Incident {
	if f == nil {
		f = &Facts{}
		i.NeedsProof = false
	}
	before, wasOpen := i.Level, i.Open
	found := OK
	if t != nil {
		found = t.Cause.Level
		i.note(t.Cause, f)
	}
	if topic == Flow && f.Paused && i.Open { // what the pause holds back is owed too
		i.Mark = f.Head
	}
	i.Mark = min(i.Mark, f.Head) // the log may have been restored
	i.Present = t != nil && found >= before
	i.Owed = i.Open && (topic == Flow || topic == SetAside) && f.Floor != 0 && f.Floor <= i.Mark
	i.resize(topic, f, found > before)
	proven := !i.NeedsProof || f.Done != i.Done
	stuck := topic == Flow && f.Stuck > 0 // items that die are finished, but that is no recovery
	hadTheirTurn := f.Unread == 0 || f.Unread > i.Mark
	caughtUp := !i.NeedsProof || (proven && hadTheirTurn)
	i.Steady += elapsed
	i.Calm += elapsed
	if found >= before || !caughtUp {
		i.Calm = 0
	}

	switch {
	case found > before:
		i.Level = found
		i.Since = t.Since
		hadFallen := i.Serial == 0 && before > OK
		if !wasOpen || hadFallen { // a step upward and a resume are no return
			i.Rises++
		}
		i.Serial = serial
	case t == nil && !i.Owed && proven && !stuck:
		i.Open = false
		i.Level = OK
		i.NeedsProof = false
	case f.Paused:
		i.Level = found
	case f.Removed, i.Calm >= Settle:
		i.Level = max(found, min(before, Degraded))
	}

	if t != nil && found >= i.Level {
		i.Cause = t.Cause.Name
	}
	if i.Level < before && !f.Paused {
		i.Serial = 0
	}
	if i.Level != before || i.Open != wasOpen {
		i.Steady, i.Calm = 0, 0
	}
	if i.Steady >= FlapQuiet {
		i.Rises = 0
	}
	return i
}

// note records the work that a cause holds up.
func (i *Incident) note(c Cause, f *Facts) {
	i.Open = true
	if c.Level >= i.Level {
		i.Mark = f.Head
	}
	if c.Proof {
		i.NeedsProof = true
		i.Done = f.Done
	}
}

// resize records how many items are in trouble. A message names all that are failing, but only those
// that have each failed for Long make that number grow.
func (i *Incident) resize(topic Topic, f *Facts, rises bool) {
	switch topic {
	case SetAside:
		if !f.Retrying || f.Aside > i.Count {
			i.Count = f.Aside
		}
	case Flow:
		i.Late = f.Late
		if rises || f.Failing < i.Count || grown(f.Lasting, i.Count) {
			i.Count = f.Failing
		}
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
