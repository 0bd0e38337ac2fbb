package rules

import (
	"errors"
	"maps"
	"strings"
	"time"
)

// State is everything that the rules remember between checks. It is saved as JSON, so its keys are
// a stored format. The zero value is a healthy log. No method modifies a State, so copies may share
// their maps.
type State struct {
	// Timers has a timer for each cause that holds, by stage and cause.
	Timers map[Key]Timer `json:"timers,omitempty"`
	// Incidents has the open and the recently ended incidents, by stage and topic.
	Incidents map[Key]Incident `json:"incidents,omitempty"`
	// Notified has each incident as it was last reported to the recipient of notifications.
	Notified map[Key]Incident `json:"told,omitempty"`

	// LastSerial is the highest Incident.Serial so far.
	LastSerial int64 `json:"serial,omitempty"`
	// SinceLastMessage is the timer for reminders. It runs while Notified is not empty.
	SinceLastMessage time.Duration `json:"silent,omitempty"`
	// UnreportedFor is how long a new or worse incident has waited to be reported.
	UnreportedFor time.Duration `json:"gathered,omitempty"`

	// ShortRuns counts the consecutive processes, including this one, that have neither run for
	// SettleTime nor stopped cleanly.
	ShortRuns int `json:"short_lives,omitempty"`
}

// Key identifies a timer or an incident. Name is the name of a timer's cause, or an incident's
// topic.
type Key struct{ Stage, Name string }

// TimerKey returns the key of the timer for a cause at a stage.
func TimerKey(stage string, cause Cause) Key { return Key{Stage: stage, Name: cause.Name} }

// IncidentKey returns the key of a stage's incident about a topic.
func IncidentKey(stage string, topic Topic) Key { return Key{Stage: stage, Name: string(topic)} }

// topic returns the topic in an incident's key.
func (k Key) topic() Topic { return Topic(k.Name) }

// MarshalText returns the stored form of the key. The stage comes last, because it may contain "|".
func (k Key) MarshalText() ([]byte, error) { return []byte(k.Name + "|" + k.Stage), nil }

// UnmarshalText reads the stored form of a key.
func (k *Key) UnmarshalText(text []byte) error {
	var ok bool
	if k.Name, k.Stage, ok = strings.Cut(string(text), "|"); !ok {
		return errors.New("a key has no stage")
	}
	return nil
}

// Timer measures how long a cause has held.
type Timer struct {
	Cause   Cause         `json:"cause"`
	HeldFor time.Duration `json:"held"`
	Grace   time.Duration `json:"grace,omitempty"` // See Facts.Grace.

	// These are the Facts of the last check. The next check compares them to detect progress.
	Successes       int64 `json:"done,omitempty"`
	OldestWaitingID int64 `json:"waiting,omitempty"`

	// Since is when the timer started. It is only displayed; no rule depends on it.
	Since time.Time `json:"since"`
}

// IsVisible reports whether the cause has held for long enough to be reported at its level.
func (t Timer) IsVisible() bool { return t.HeldFor >= t.Cause.VisibleAfter+t.Grace }

// timeUntilConfirmed returns how much longer the cause must hold to open an incident.
func (t Timer) timeUntilConfirmed() time.Duration {
	return max(t.Cause.VisibleAfter+t.Grace, ConfirmTime) - t.HeldFor
}

func (t Timer) canOpenIncident() bool { return t.Cause.Topic != "" && t.Cause.Level > OK }

// Incident is the problem of one stage with one topic. It is remembered for a while after its end,
// to report the recovery and to detect flapping.
type Incident struct {
	Open bool `json:"open,omitempty"`
	// Level is OK if the incident has ended, or if a pause has acknowledged it.
	Level Level `json:"level,omitempty"`
	// Cause is the name of the latest cause at the incident's level.
	Cause string `json:"cause,omitempty"`
	// Since is when the cause of its latest rise began. It is only displayed.
	Since time.Time `json:"since"`
	// CausePresent is true while a cause at the incident's level holds.
	CausePresent bool `json:"present,omitempty"`

	// AffectedThrough is the last position that the incident affects. It is the head of the log at
	// the last check that found a cause of its level, or found the stage paused.
	AffectedThrough int64 `json:"mark,omitempty"`
	// HasUnfinishedWork is true while the backlog has an event up to AffectedThrough.
	HasUnfinishedWork bool `json:"owed,omitempty"`

	// NeedsSuccess is true if only a success ends the incident. Successes is Facts.Successes at
	// the last check that found such a cause.
	NeedsSuccess bool  `json:"needs_proof,omitempty"`
	Successes    int64 `json:"done,omitempty"`

	// Count is the number of dead or of failing events, depending on the topic.
	Count int64 `json:"count,omitempty"`
	// Late is the latest Facts.Late.
	Late int64 `json:"late,omitempty"`
	// NewestBrokenTenant is the highest Facts.NewestBrokenTenant so far.
	NewestBrokenTenant int64 `json:"broken_tenant,omitempty"`

	// Serial identifies the latest rise of the level, so that a relapse differs from the rise that
	// was already reported. It is 0 once the incident has fallen or ended.
	Serial int64 `json:"serial,omitempty"`
	// Occurrences counts the openings and relapses since the level was last steady for
	// FlapResetTime.
	Occurrences int `json:"rises,omitempty"`
	// SteadyFor is the time since the incident last opened, ended or changed its level.
	SteadyFor time.Duration `json:"steady,omitempty"`
	// ImprovedFor is how long the facts have justified a lower level.
	ImprovedFor time.Duration `json:"calm,omitempty"`
}

// IsUnrecovered reports whether the incident needs attention because its work is unfinished.
func (i Incident) IsUnrecovered() bool { return i.HasUnfinishedWork && i.Level > OK }

func (i Incident) isFlapping() bool { return i.Occurrences >= FlapThreshold }

// Level returns the level of the whole node: that of its worst lasting problem, and at least
// Degraded while the events of an incident are still undelivered.
func (s State) Level() Level {
	level := OK
	for _, timer := range s.Timers {
		if timer.canOpenIncident() && timer.IsVisible() {
			level = max(level, timer.Cause.Level)
		}
	}

	for _, incident := range s.Incidents {
		if incident.IsUnrecovered() {
			level = max(level, Degraded)
		}
	}
	return level
}

// AllowsHeartbeat reports whether the node may tell an external monitor that it is healthy. It may
// not while it is critical, or while a critical incident's events are undelivered. If the previous
// process crashed within a minute of its start, this one must first run for a minute.
func (s State) AllowsHeartbeat() bool {
	for _, incident := range s.Incidents {
		if incident.HasUnfinishedWork && incident.Level == Critical {
			return false
		}
	}

	followsShortRun := s.ShortRuns > 1 // The count includes this process.
	return !followsShortRun && s.Level() < Critical
}

// AfterStart returns the saved state as a new process continues it. A timer's Grace is the time
// that was excused, for example because an attempt was still running. Those attempts have ended
// with the previous process, so that time is taken off the timers.
func (s State) AfterStart() State {
	s.Timers = maps.Clone(s.Timers)
	for key, timer := range s.Timers {
		timer.HeldFor = max(0, timer.HeldFor-timer.Grace)
		timer.Grace = 0
		s.Timers[key] = timer
	}

	s.ShortRuns++ // This process counts towards a crash loop until it has run for a minute.
	return s
}

// AfterStableRun returns the state once the process has run for SettleTime, or stops cleanly.
func (s State) AfterStableRun() State {
	s.ShortRuns = 0
	return s
}

// IsCrashLooping reports whether the previous FlapThreshold processes were all killed within
// SettleTime of their start.
func (s State) IsCrashLooping() bool { return s.ShortRuns > FlapThreshold }

// maxSaveInterval is the longest time between two saves while there is a problem.
const maxSaveInterval = 10 * time.Minute

// NeedsSaving reports whether s should replace the saved state.
//
// A change that affects notifications is saved at once. Timers are saved only while there is a
// problem: at each check of the process's first minute, and then once a minute. While the problem
// does not change, the interval grows with the uptime, up to maxSaveInterval.
func (s State) NeedsSaving(saved State, sinceSave, uptime time.Duration) bool {
	sameLevel := func(a, b Incident) bool { return a.Open == b.Open && a.Level == b.Level }
	hasChanged := s.ShortRuns != saved.ShortRuns ||
		!maps.Equal(s.Notified, saved.Notified) ||
		!maps.EqualFunc(s.Incidents, saved.Incidents, sameLevel)
	if hasChanged {
		return true
	}

	interval := time.Minute
	if s.isSteady() && saved.isSteady() {
		interval = min(uptime/2, maxSaveInterval)
	}
	isDue := uptime <= SettleTime || sinceSave >= interval
	return isDue && (s.hasTimersToSave() || saved.hasTimersToSave())
}

// isSteady reports whether the incidents simply continue: no timer is running towards an alarm, or
// towards the end of an incident.
func (s State) isSteady() bool {
	for _, incident := range s.Incidents {
		awaitsRelapseAlarm := incident.isFlapping() && incident.SteadyFor < RelapseAlarmDelay
		if !incident.CausePresent || awaitsRelapseAlarm {
			return false
		}
	}

	for key, timer := range s.Timers {
		incident := s.Incidents[IncidentKey(key.Stage, timer.Cause.Topic)]
		if timer.canOpenIncident() && timer.Cause.Level > incident.Level {
			return false
		}
	}
	return true
}

// hasTimersToSave reports whether the state measures a time that must continue after a restart: for
// an open or recent incident, for the reminder of a pause, or for a problem that may become an
// incident.
func (s State) hasTimersToSave() bool {
	for _, incident := range s.Incidents {
		if incident.Open || incident.Occurrences > 0 {
			return true
		}
	}
	for _, timer := range s.Timers {
		if timer.Cause == PausedWithBacklog {
			return true
		}
	}
	return s.hasLastingCause()
}

// hasLastingCause reports whether there is a problem that is, or may soon become, an incident. To
// ignore brief failures, a problem counts only once it has lasted for its Grace plus a tenth of its
// VisibleAfter.
func (s State) hasLastingCause() bool {
	for _, timer := range s.Timers {
		isLasting := timer.IsVisible() || timer.HeldFor > timer.Grace+timer.Cause.VisibleAfter/10
		if timer.canOpenIncident() && isLasting {
			return true
		}
	}
	return false
}
