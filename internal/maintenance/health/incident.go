package health

import (
	"cmp"
	"math"
	"slices"
	"time"

	"outlog/internal/maintenance/health/rules"
)

// The history shows an incident of the rules as one entry for each level to which it has risen. All of them
// end with it. This file derives those entries.

// The kinds of entries that cover several symptoms of a target.
const (
	Stall = "stall"
	late  = "late"
)

// Key identifies what an entry is about. At most one with each key is open.
type Key struct {
	Component string `json:"component"`
	Kind      string `json:"kind"` // Stall, late, or a symptom
	Level     Level  `json:"level"`
}

// Key returns the key of the entry that a reason opens.
func (r Reason) Key() Key {
	k := Key{r.Component, r.Symptom, r.Level()}
	_, isConsumer := k.Consumer()
	if isConsumer && slices.Contains([]string{Still, Gone, NoWorker, Hanging, Retried, Behind}, r.Symptom) {
		k.Kind = late
		if r.NotReady {
			k.Kind = Stall
		}
	}
	return k
}

// Consumer returns the name of the target or consumer that the key is about, if it is about one.
func (k Key) Consumer() (name string, ok bool) { return ConsumerOf(k.Component) }

// Incident is an open entry.
type Incident struct {
	Key
	Since  time.Time
	Detail string // of the reason with which it opened, without an aggregate id
	// Present says that the last check has found its cause.
	Present bool
	// Acknowledged says that a person has paused the target.
	Acknowledged bool
	// Restored says that it comes from an earlier process, and that its cause has not shown since.
	Restored bool
	// Notified says that an alarm was sent for it.
	Notified bool

	topic rules.Topic // "" in an entry of an earlier format
}

// Change is the beginning or the end of an entry.
type Change struct {
	Incident
	Ended time.Time // zero for a beginning
}

// incident returns the key of the incident that an entry belongs to.
func (e Incident) incident() rules.Key {
	topic := cmp.Or(e.topic, rules.Topic(e.Kind))
	if e.topic == "" {
		i := slices.IndexFunc(catalogue, func(k *Kind) bool {
			return k.symptom == e.Kind && Level(k.cause.Level) == e.Level && k.cause.Topic != ""
		})
		if e.Kind == Stall || e.Kind == late {
			topic = rules.Flow
		} else if i >= 0 {
			topic = catalogue[i].cause.Topic
		}
	}
	return rules.Key{Stage: e.Component, Name: string(topic)}
}

// updateEntries brings the open entries up to date with the incidents. The caller holds w.mu.
func (w *Watch) updateEntries(shown []Reason, now time.Time) (changes []Change) {
	var open []Incident
	reached := map[rules.Key]Level{}
	for _, e := range w.entries {
		k := e.incident()
		i := w.state.Incidents[k]
		if !i.Open {
			changes = append(changes, Change{e, now})
			continue
		}
		_, e.Notified = w.state.Told[k]
		e.Present = i.Present
		e.Acknowledged = i.Level == rules.OK
		e.Restored = e.Restored && !i.Present
		open = append(open, e)
		reached[k] = max(reached[k], e.Level)
	}
	for _, r := range shown {
		k := r.incident()
		if level := Level(w.state.Incidents[k].Level); level == r.Level() && level > reached[k] {
			e := Incident{Key: r.Key(), Since: *cmp.Or(r.Since, &now), Detail: cmp.Or(r.anonymous, r.Detail), Present: true, topic: r.cause().Topic}
			changes = append(changes, Change{Incident: e})
			open = append(open, e)
			reached[k] = e.Level
		}
	}
	w.entries = open
	return changes
}

// adopt returns a state for a log that has none saved, with the incidents that its history has open.
func adopt(open []Incident) rules.State {
	s := rules.State{Incidents: map[rules.Key]rules.Incident{}, Told: map[rules.Key]rules.Incident{}}
	for _, e := range open {
		k := e.incident()
		if Level(s.Incidents[k].Level) >= e.Level {
			continue
		}
		s.Serial++
		// The first check lowers the mark to the head. Until the set-aside events are counted, none are news.
		i := rules.Incident{Open: true, Level: rules.Level(e.Level), Cause: e.Kind, Since: e.Since, Mark: math.MaxInt64, NeedsProof: e.Kind == Stall,
			Count: math.MaxInt32, Serial: s.Serial, Rises: 1}
		s.Incidents[k] = i
		if e.Notified {
			s.Told[k] = i
		}
	}
	return s
}
