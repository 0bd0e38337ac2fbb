package rules

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Kind says what a message is sent for. Its values are the key `kind` of a notification.
type Kind string

// The kinds of messages.
const (
	Alarm    Kind = "alarm"     // an incident has opened, or has come back
	Flapping Kind = "flapping"  // it has come back again and again
	Worse    Kind = "worse"     // its level is above the one that was told, or Many times as many items are in trouble
	Reminder Kind = "reminder"  // trouble lasts, or a pause holds items back
	Update   Kind = "update"    // an incident has ended or fallen, and others remain
	AllClear Kind = "all-clear" // all incidents have ended
)

// remindAfter is how long trouble of each level may last without a message.
var remindAfter = map[Level]time.Duration{Degraded: 24 * time.Hour, Critical: 4 * time.Hour}

// Message is the difference between the incidents and what was told.
type Message struct {
	Kind   Kind  // "" if no message is due
	News   []Key // incidents that have opened or grown
	Better []Key // incidents that have ended or fallen
	Paused []Key // timers of Withheld that it reminds of
	told   map[Key]Incident
}

// Due returns the message that should be sent now.
func (s State) Due() Message {
	news := s.news()
	m := Message{News: Sorted(news), Better: s.better(), told: map[Key]Incident{}}
	maps.Copy(m.told, s.Told)
	for _, k := range slices.Concat(m.News, m.Better) {
		delete(m.told, k)
		if i := s.Incidents[k]; i.Open {
			m.told[k] = i
		}
	}
	wasBad := func(k Key) bool { return s.Told[k].Level > OK } // otherwise only an all-clear is owed
	switch {
	case len(news) > 0 && s.Gathered < Confirm && s.moreIsComing():
		return Message{}
	case len(news) > 0:
		m.Kind = slices.Min(slices.Collect(maps.Values(news))) // Alarm, Flapping and Worse sort in that order
	case len(m.Better) > 0 && len(m.told) == 0 && s.isWell():
		m.Kind = AllClear
	case slices.ContainsFunc(m.Better, wasBad) && s.remains(m.told):
		m.Kind = Update
	case s.needsReminder(m.told):
		m.Kind = Reminder
	default:
		return s.pauseReminder()
	}
	return m
}

// pauseReminder returns a reminder of the pauses that have held items back for too long, or no message.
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

// isCritical reports whether the flow of a stage is critical, which silences its other trouble.
func (s State) isCritical(stage string) bool {
	return s.Incidents[Key{stage, string(Flow)}].Level == Critical
}

// After returns the state once a message has been sent.
func (s State) After(m Message) State {
	s.Told = m.told
	s.Timers = maps.Clone(s.Timers)
	for _, k := range m.Paused {
		delete(s.Timers, k)
	}
	s.Silent, s.Gathered = 0, 0
	return s
}

// news returns what each incident has to say to someone who knows s.Told.
func (s State) news() map[Key]Kind {
	news := map[Key]Kind{}
	for k := range s.Incidents {
		if kind := s.newsOf(k); kind != "" {
			news[k] = kind
		}
	}
	return news
}

func (s State) newsOf(k Key) Kind {
	i := s.Incidents[k]
	told, known := s.Told[k]
	silenced := Topic(k.Name) != Flow && s.isCritical(k.Stage)
	larger := told.Level == Degraded && (grown(i.Count, told.Count) || grown(i.Late, told.Late))
	switch {
	case !i.Present || silenced:
		return ""
	case i.Rises >= Flaps && told.Rises < Flaps:
		return Flapping
	case known && (i.Level > told.Level || larger):
		return Worse
	case known && (i.Serial == told.Serial || i.Level < told.Level):
		return ""
	case i.Rises < Flaps, s.hasLasted(k):
		return Alarm
	}
	return ""
}

// grown reports whether a count is Many times an earlier one.
func grown(now, before int64) bool { return now >= Many*max(1, before) }

// Lowered returns told incidents with their counts lowered to the present ones, so that growth counts
// from the least since the last message.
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

// hasLasted reports whether a cause at an incident's level has held for FlapLasts.
func (s State) hasLasted(k Key) bool {
	for timed, t := range s.Timers {
		same := timed.Stage == k.Stage && t.Cause.Topic == Topic(k.Name) && t.Cause.Level == s.Incidents[k].Level
		if same && t.Held >= FlapLasts {
			return true
		}
	}
	return false
}

// better returns the told incidents that have ended or fallen, and have stayed so for long enough.
func (s State) better() []Key {
	found := map[Key]bool{}
	for k, told := range s.Told {
		i, wait := s.Incidents[k], Settle
		if told.Rises >= Flaps {
			wait = FlapQuiet
		}
		fallen := i.Level > OK && i.Level < told.Level
		if i.Steady >= wait && (fallen || !i.Open) {
			found[k] = true
		}
	}
	return Sorted(found)
}

// moreIsComing reports whether a cause is about to be confirmed, so that one message can tell it too.
func (s State) moreIsComing() bool {
	for _, t := range s.Timers {
		if wait := t.untilConfirmed(); t.counts() && wait > 0 && wait <= Confirm {
			return true
		}
	}
	return false
}

// isWell reports whether no incident is open, and no cause is on its way to open one.
func (s State) isWell() bool {
	for _, i := range s.Incidents {
		if i.Open {
			return false
		}
	}
	return !s.hasLastingCause()
}

// remains reports whether one of some told incidents is open or flapping.
func (s State) remains(told map[Key]Incident) bool {
	for k, t := range told {
		if s.Incidents[k].Open || t.Rises >= Flaps {
			return true
		}
	}
	return false
}

func (s State) needsReminder(told map[Key]Incident) bool {
	level := OK
	for k := range told {
		if i := s.Incidents[k]; i.Present || i.Owed {
			level = max(level, i.Level)
		}
	}
	return level > OK && s.Silent >= remindAfter[level]
}

// Sorted returns the keys of a map, by stage and name.
func Sorted[V any](m map[Key]V) []Key {
	return slices.SortedFunc(maps.Keys(m), func(a, b Key) int {
		return cmp.Or(cmp.Compare(a.Stage, b.Stage), cmp.Compare(a.Name, b.Name))
	})
}
