package rules

import (
	"errors"
	"maps"
	"strings"
	"time"
)

// State is all that the model remembers. It is saved as JSON, so its keys are a stored format. The
// zero value is a healthy log. No method changes a State, so copies may share its maps.
type State struct {
	Timers    map[Key]Timer    `json:"timers,omitempty"`    // by stage and cause
	Incidents map[Key]Incident `json:"incidents,omitempty"` // by stage and topic
	// Told has the incidents as the recipient of messages last heard of them.
	Told map[Key]Incident `json:"told,omitempty"`

	Serial   int64         `json:"serial,omitempty"`   // of the latest rise of an incident
	Silent   time.Duration `json:"silent,omitempty"`   // since the last message
	Gathered time.Duration `json:"gathered,omitempty"` // for how long there has been news

	// ShortLives counts the processes in a row, this one included, that have neither lived for Settle nor stopped cleanly.
	ShortLives int `json:"short_lives,omitempty"`
}

// Key is a stage with the name of a cause or a topic.
type Key struct{ Stage, Name string }

// MarshalText returns the stored form of the key. Only the stage may contain a bar.
func (k Key) MarshalText() ([]byte, error) { return []byte(k.Name + "|" + k.Stage), nil }

// UnmarshalText reads the stored form of a key.
func (k *Key) UnmarshalText(text []byte) error {
	var ok bool
	if k.Name, k.Stage, ok = strings.Cut(string(text), "|"); !ok {
		return errors.New("a key has no stage")
	}
	return nil
}

// Timer says for how long a cause has held.
type Timer struct {
	Cause   Cause         `json:"cause"`
	Held    time.Duration `json:"held"`
	Grace   time.Duration `json:"grace,omitempty"`
	Done    int64         `json:"done,omitempty"`    // Facts.Done at the last check
	Waiting int64         `json:"waiting,omitempty"` // Facts.Waiting at the last check
	Since   time.Time     `json:"since"`             // only for people; no rule reads it
}

// Shows reports whether the cause has held for long enough to have its level.
func (t Timer) Shows() bool { return t.Held >= t.Cause.After+t.Grace }

// untilConfirmed returns how much longer the cause must hold to open an incident.
func (t Timer) untilConfirmed() time.Duration { return max(t.Cause.After+t.Grace, Confirm) - t.Held }

// counts reports whether the cause can open an incident.
func (t Timer) counts() bool { return t.Cause.Topic != "" && t.Cause.Level > OK }

// Incident is the trouble of one stage with one topic. It is remembered for a while after its end.
type Incident struct {
	Open    bool      `json:"open,omitempty"`
	Level   Level     `json:"level,omitempty"`
	Cause   string    `json:"cause,omitempty"`   // the name of the latest cause at its level
	Since   time.Time `json:"since"`             // when it reached its highest level; only for people
	Present bool      `json:"present,omitempty"` // a cause of its level holds

	Mark int64 `json:"mark,omitempty"` // Facts.Head when a cause of its level last held, or the stage was paused
	Owed bool  `json:"owed,omitempty"` // work up to Mark is unfinished

	// NeedsProof says that only a success ends it. Done is Facts.Done when such a cause last held.
	NeedsProof bool  `json:"needs_proof,omitempty"`
	Done       int64 `json:"done,omitempty"`

	Count  int64         `json:"count,omitempty"`  // of the items that are set aside, or failing
	Late   int64         `json:"late,omitempty"`   // Facts.Late
	Serial int64         `json:"serial,omitempty"` // of its latest rise; 0 once it has fallen or ended
	Rises  int           `json:"rises,omitempty"`  // its opening and its returns, since it was last steady for FlapQuiet
	Steady time.Duration `json:"steady,omitempty"` // since its level last changed
	Calm   time.Duration `json:"calm,omitempty"`   // for how long a lower level has been justified
}

// Unrecovered reports whether the incident needs attention because its work is unfinished.
func (i Incident) Unrecovered() bool { return i.Owed && i.Level > OK }

// Level returns the level of the whole node.
func (s State) Level() Level {
	level := OK
	for _, t := range s.Timers {
		if t.counts() && t.Shows() {
			level = max(level, t.Cause.Level)
		}
	}
	for _, i := range s.Incidents {
		if i.Unrecovered() {
			level = max(level, Degraded)
		}
	}
	return level
}

// Beats reports whether the heartbeat is sent.
func (s State) Beats() bool {
	for _, i := range s.Incidents {
		if i.Owed && i.Level == Critical {
			return false
		}
	}
	afterShortLife := s.ShortLives > 1
	return !afterShortLife && s.Level() < Critical
}

// Started returns the state with which a new process continues. The attempts of the earlier process have
// ended with it, and so has their grace.
func (s State) Started() State {
	s.Timers = maps.Clone(s.Timers)
	for k, t := range s.Timers {
		t.Held = max(0, t.Held-t.Grace)
		t.Grace = 0
		s.Timers[k] = t
	}
	s.ShortLives++
	return s
}

// Survived returns the state of a process that has lived for Settle, or stops cleanly.
func (s State) Survived() State {
	s.ShortLives = 0
	return s
}

// Crashing reports whether Flaps processes in a row were killed within Settle.
func (s State) Crashing() bool { return s.ShortLives > Flaps }

// saveRarely is the longest time between two saves during trouble.
const saveRarely = 10 * time.Minute

// NeedsSaving reports whether the state should replace one that was saved a while ago, in a process that has
// lived for life. Timers are saved only during trouble: at each check of a first minute, and then each
// minute. While the trouble merely lasts, they are saved less and less often.
func (s State) NeedsSaving(saved State, ago, life time.Duration) bool {
	sameLevel := func(a, b Incident) bool { return a.Open == b.Open && a.Level == b.Level }
	if s.ShortLives != saved.ShortLives || !maps.Equal(s.Told, saved.Told) || !maps.EqualFunc(s.Incidents, saved.Incidents, sameLevel) {
		return true
	}
	every := time.Minute
	if s.merelyLasts() && saved.merelyLasts() {
		every = min(life/2, saveRarely)
	}
	due := life <= Settle || ago >= every
	return due && (s.troubled() || saved.troubled())
}

// merelyLasts reports whether no timer runs towards an alarm, or towards the end of an incident.
func (s State) merelyLasts() bool {
	for _, i := range s.Incidents {
		relapsed := i.Rises >= Flaps && i.Steady < FlapLasts
		if !i.Present || relapsed {
			return false
		}
	}
	for k, t := range s.Timers {
		if t.counts() && t.Cause.Level > s.Incidents[Key{k.Stage, string(t.Cause.Topic)}].Level {
			return false
		}
	}
	return true
}

// troubled reports whether a restart must not set the stopwatch back.
func (s State) troubled() bool {
	for _, i := range s.Incidents {
		if i.Open || i.Rises > 0 {
			return true
		}
	}
	for _, t := range s.Timers {
		if t.Cause == Withheld {
			return true
		}
	}
	return s.hasLastingCause()
}

// hasLastingCause reports whether a cause shows, or has outlasted its grace and a tenth of its wait.
func (s State) hasLastingCause() bool {
	for _, t := range s.Timers {
		if t.counts() && (t.Shows() || t.Held > t.Grace+t.Cause.After/10) {
			return true
		}
	}
	return false
}
