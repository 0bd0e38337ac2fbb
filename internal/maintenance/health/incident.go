package health

import (
	"cmp"
	"math"
	"slices"
	"time"

	"outlog/internal/maintenance/health/rules"
)

// This file derives the history's view of incidents. The history has one entry, an Incident, for each
// level to which a rules.Incident has risen. All those entries end when the rules.Incident ends.

// These values of Key.Kind stand for any of a target's deliverySymptoms: IncidentStall at the level
// Critical, and incidentLate below it.
const (
	Stall = "stall"
	late  = "late"
)

var deliverySymptoms = []string{
	Still,
	Gone,
	NoWorker,
	Hanging,
	Retried,
	Behind,
}

// Key identifies an incident in the history. At most one incident with each key is open.
type Key struct {
	Component string `json:"component"`
	Kind      string `json:"kind"` // It is "stall", "late", or a symptom.
	Level     Level  `json:"level"`
}

// Key returns the key of the incident that the reason opens.
func (r Reason) Key() Key {
	k := Key{Component: r.Component, Kind: r.Symptom, Level: r.Level()}

	_, isConsumer := k.Consumer()
	if isConsumer && slices.Contains(deliverySymptoms, r.Symptom) {
		k.Kind = late
		if r.NotReady {
			k.Kind = Stall
		}
	}
	return k
}

// Consumer returns the name of the key's target or consumer. ok is false for any other stage.
func (k Key) Consumer() (name string, ok bool) { return ConsumerOf(k.Component) }

// Incident is an incident that is open in the history.
type Incident struct {
	Key
	Since time.Time
	// Detail is the detail of the reason that opened the incident, without any aggregate id.
	Detail string
	// Present is true if the last check found the incident's cause.
	Present bool
	// Acknowledged is true if an operator has paused the target.
	Acknowledged bool
	// Restored is true if an earlier process opened the incident, and this process has not found
	// its cause yet.
	Restored bool
	// Notified is true if an alarm was sent for the incident.
	Notified bool

	topic rules.Topic // It is empty if the entry was written in an earlier format.
}

// Change is the beginning or the end of an Incident.
type Change struct {
	Incident
	Ended time.Time // It is zero for a beginning.
}

// incidentKey returns the key of the rules.Incident that this history entry belongs to.
func (e Incident) incident() rules.Key {
	topic := e.topic
	if topic == "" {
		topic = inferTopic(e.Key)
	}
	return rules.Key{Stage: e.Component, Name: string(topic)}
}

// inferTopic returns the topic of a history entry that an earlier format has stored without one.
func inferTopic(k Key) rules.Topic {
	if k.Kind == Stall || k.Kind == late {
		return rules.Flow
	}

	for _, kind := range catalogue {
		isMatch := kind.symptom == k.Kind && Level(kind.cause.Level) == k.Level
		if isMatch && kind.cause.Topic != "" {
			return kind.cause.Topic
		}
	}
	return rules.Topic(k.Kind)
}

// updateOpenEntries brings w.openEntries in line with the incidents of the rules, and returns the
// entries that have ended or begun. The caller holds w.mu.
func (w *Watch) updateEntries(shown []Reason, now time.Time) (changes []Change) {
	var open []Incident
	reached := map[rules.Key]Level{}

	// End the entries whose incidents have ended, and refresh the others.
	for _, e := range w.entries {
		k := e.incident()
		i := w.state.Incidents[k]
		if !i.Open {
			changes = append(changes, Change{Incident: e, Ended: now})
			continue
		}

		_, e.Notified = w.state.Told[k]
		e.Present = i.Present
		e.Acknowledged = i.Level == rules.OK
		e.Restored = e.Restored && !i.Present
		open = append(open, e)
		reached[k] = max(reached[k], e.Level)
	}

	// Begin an entry for each incident that has reached a new level. The first reason at that
	// level describes it.
	for _, r := range shown {
		k := r.incident()
		level := Level(w.state.Incidents[k].Level)
		if level != r.Level() || level <= reached[k] {
			continue
		}

		e := Incident{
			Key:     r.Key(),
			Since:   *cmp.Or(r.Since, &now),
			Detail:  cmp.Or(r.anonymous, r.Detail),
			Present: true,
			topic:   r.cause().Topic,
		}
		changes = append(changes, Change{Incident: e})
		open = append(open, e)
		reached[k] = e.Level
	}

	w.entries = open
	return changes
}

// stateFromHistory rebuilds the state of the rules from the history's open entries, for a log that
// has no saved state. Each incident gets the highest level among its entries.
func adopt(open []Incident) rules.State {
	s := rules.State{
		Incidents: map[rules.Key]rules.Incident{},
		Told:      map[rules.Key]rules.Incident{},
	}
	for _, e := range open {
		k := e.incident()
		if Level(s.Incidents[k].Level) >= e.Level {
			continue
		}

		s.Serial++
		i := rules.Incident{
			Open:       true,
			Level:      rules.Level(e.Level),
			Cause:      e.Kind,
			Since:      e.Since,
			Mark:       math.MaxInt64, // The first check lowers it to the head of the log.
			NeedsProof: e.Kind == Stall,
			Count:      math.MaxInt32, // The first real count must not look like growth.
			Serial:     s.Serial,
			Rises:      1,
		}
		s.Incidents[k] = i
		if e.Notified {
			s.Told[k] = i
		}
	}
	return s
}
