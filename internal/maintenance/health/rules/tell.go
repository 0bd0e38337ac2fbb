package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// MessageKind says why a message is sent. It is the value of the key `kind` in a notification.
type Kind string

// The kinds of messages.
const (
	Alarm    Kind = "alarm"     // An incident has opened, or has come back.
	Flapping Kind = "flapping"  // An incident keeps coming back.
	Worse    Kind = "worse"     // An incident's level has risen, or it affects ten times as many events.
	Reminder Kind = "reminder"  // An incident continues, or a pause holds events back.
	Update   Kind = "update"    // An incident has ended or fallen, and others remain.
	AllClear Kind = "all-clear" // All incidents have ended.
)

// remindAfter is how long an incident of each level may continue without a message.
var remindAfter = map[Level]time.Duration{Degraded: 24 * time.Hour, Critical: 4 * time.Hour}

// Message describes how the incidents have changed since they were last reported.
type Message struct {
	// Kind is empty if no message is due.
	Kind Kind
	// News has the incidents that have opened or become worse.
	News []Key
	// Improved has the incidents that have ended or fallen to a lower level.
	Better []Key
	// Paused has the timers of PausedWithBacklog that a reminder is about.
	Paused []Key

	// notified becomes State.Notified once the message has been sent.
	told map[Key]Incident
}

// Due returns the message that should be sent now.
func (s State) Due() Message {
	news := s.news()
	if len(news) > 0 && s.Gathered < Confirm && s.moreIsComing() {
		return Message{} // Wait briefly, so that one message reports both incidents.
	}

	m := Message{News: Sorted(news), Better: s.better()}
	m.told = s.notifiedAfter(slices.Concat(m.News, m.Better))

	// An entry with the level OK is a placeholder that asks only for an all-clear.
	wasRealIncident := func(k Key) bool { return s.Told[k].Level > OK }

	switch {
	case len(news) > 0:
		// The alphabetical order of Alarm, Flapping and Worse is also their precedence.
		m.Kind = slices.Min(slices.Collect(maps.Values(news)))
	case len(m.Better) > 0 && len(m.told) == 0 && s.isWell():
		m.Kind = AllClear
	case slices.ContainsFunc(m.Better, wasRealIncident) && s.remains(m.told):
		m.Kind = Update
	case s.needsReminder(m.told):
		m.Kind = Reminder
	default:
		return s.pauseReminder()
	}
	return m
}

// notifiedAfter returns s.Notified as it will be after a message about the given incidents.
func (s State) notifiedAfter(reported []Key) map[Key]Incident {
	notified := map[Key]Incident{}
	maps.Copy(notified, s.Told)

	for _, key := range reported {
		if incident := s.Incidents[key]; incident.Open {
			notified[key] = incident
		} else {
			delete(notified, key)
		}
	}
	return notified
}

// pauseReminder returns a reminder of the pauses that have held events back for a day, or the zero
// Message if there are none.
func (s State) pauseReminder() Message {
	long := map[Key]bool{}
	for k, t := range s.Timers {
		if t.Cause == Withheld && t.Shows() && !s.isCritical(k.Stage) {
			long[k] = true
		}
	}

	if len(long) == 0 {
		return Message{}
	}
	return Message{Kind: Reminder, Paused: Sorted(long), told: s.Told}
}

// isFlowCritical reports whether a stage's flow incident is critical. That suppresses the messages
// about the stage's other problems.
func (s State) isCritical(stage string) bool {
	return s.Incidents[Key{Stage: stage, Name: string(Flow)}].Level == Critical
}

// After returns the state once a message has been sent.
func (s State) After(m Message) State {
	s.Told = m.told

	// The timers of the reported pauses restart, so that the next reminder follows a day later.
	s.Timers = maps.Clone(s.Timers)
	for _, k := range m.Paused {
		delete(s.Timers, k)
	}

	s.Silent, s.Gathered = 0, 0
	return s
}

// news returns the incidents that have opened or become worse since they were last reported, each
// with the kind of message that it needs.
func (s State) news() map[Key]Kind {
	news := map[Key]Kind{}
	for k := range s.Incidents {
		if kind := s.newsOf(k); kind != "" {
			news[k] = kind
		}
	}
	return news
}

// newsKind returns the kind of message that an incident needs, or "" if it has no bad news.
func (s State) newsOf(k Key) Kind {
	i := s.Incidents[k]
	isSuppressed := Topic(k.Name) != Flow && s.isCritical(k.Stage)
	if !i.Present || isSuppressed {
		return ""
	}

	told, wasNotified := s.Told[k]
	hasMoreEvents := told.Level == Degraded &&
		(grown(i.Count, told.Count) || grown(i.Late, told.Late))
	isWorse := i.Level > told.Level || hasMoreEvents
	isSameOrBetter := i.Serial == told.Serial || i.Level < told.Level

	switch {
	case i.isFlapping() && !told.isFlapping():
		return Flapping
	case wasNotified && isWorse:
		return Worse
	case wasNotified && isSameOrBetter:
		return ""
	case !i.isFlapping(), s.hasLasted(k):
		return Alarm
	}
	return ""
}

// hasMultiplied reports whether a count has grown by the factor ManyFailures. A previous count of 0
// is treated as 1.
func grown(now, before int64) bool { return now >= Many*max(1, before) }

// WithLoweredCounts returns a copy of notified in which each Count has followed its incident's count
// downwards. Growth is thus measured from the lowest count since the last message.
func (s State) Lowered(told map[Key]Incident) map[Key]Incident {
	lowered := maps.Clone(told)
	for k, t := range told {
		if i := s.Incidents[k]; i.Present {
			t.Count = min(t.Count, i.Count)
			lowered[k] = t
		}
	}
	return lowered
}

// hasRelapseLasted reports whether a cause at an incident's level has held for RelapseAlarmDelay.
func (s State) hasLasted(k Key) bool {
	for timed, t := range s.Timers {
		same := timed.Stage == k.Stage &&
			t.Cause.Topic == Topic(k.Name) &&
			t.Cause.Level == s.Incidents[k].Level
		if same && t.Held >= FlapLasts {
			return true
		}
	}
	return false
}

// improvedIncidents returns the reported incidents that have ended or fallen to a lower level, and
// have stayed that way for long enough.
func (s State) better() []Key {
	found := map[Key]bool{}
	for k, told := range s.Told {
		wait := Settle
		if told.isFlapping() {
			wait = FlapQuiet
		}

		i := s.Incidents[k]
		fallen := i.Level > OK && i.Level < told.Level
		if i.Steady >= wait && (fallen || !i.Open) {
			found[k] = true
		}
	}
	return Sorted(found)
}

// isIncidentImminent reports whether a cause will be confirmed within ConfirmTime if it continues.
func (s State) moreIsComing() bool {
	for _, t := range s.Timers {
		remaining := t.untilConfirmed()
		if t.counts() && remaining > 0 && remaining <= Confirm {
			return true
		}
	}
	return false
}

// isHealthy reports whether no incident is open, and no lasting cause may soon open one.
func (s State) isWell() bool {
	for _, i := range s.Incidents {
		if i.Open {
			return false
		}
	}
	return !s.hasLastingCause()
}

// hasOngoingIncident reports whether any of the notified incidents is still open or flapping.
func (s State) remains(told map[Key]Incident) bool {
	for k, t := range told {
		if s.Incidents[k].Open || t.isFlapping() {
			return true
		}
	}
	return false
}

// needsReminder reports whether a notified incident has continued for too long without a message.
func (s State) needsReminder(told map[Key]Incident) bool {
	level := OK
	for k := range told {
		if i := s.Incidents[k]; i.Present || i.Owed {
			level = max(level, i.Level)
		}
	}
	return level > OK && s.Silent >= remindAfter[level]
}

// SortedKeys returns the keys of a map, ordered by stage and name.
func Sorted[V any](m map[Key]V) []Key {
	return slices.SortedFunc(maps.Keys(m), func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Stage, b.Stage), cmp.Compare(a.Name, b.Name))
	})
}
