package health

import (
	"cmp"
	"math"
	"slices"
	"time"

	"outlog/internal/health/rules"
)

// This file derives the history's view of incidents. The history has one entry, an Incident, for
// each level to which a rules.Incident has risen. All those entries end when the rules.Incident
// ends.

// These values of Key.Kind stand for any of a target's deliverySymptoms: IncidentStall at the level
// Critical, and incidentLate below it.
const (
	IncidentStall = "stall"
	incidentLate  = "late"
)

var deliverySymptoms = []string{
	SymptomNoProgress,
	SymptomReceiverGone,
	SymptomNoWorker,
	SymptomHandlerHangs,
	SymptomFailingEvent,
	SymptomBehind,
}

// Key identifies an incident in the history. At most one incident with each key is open.
type Key struct {
	Component string `json:"component"`
	Kind      string `json:"kind"` // "stall", "late", or a symptom
	Level     Level  `json:"level"`
}

// Key returns the key under which the history records the reason's incident. A consumer's delivery
// problems share two keys, whatever their symptom: "stall" if they are critical, and else "late".
func (r Reason) Key() Key {
	k := Key{Component: r.Component, Kind: r.Symptom, Level: r.Level()}

	_, isConsumer := k.Consumer()
	if isConsumer && slices.Contains(deliverySymptoms, r.Symptom) {
		k.Kind = incidentLate
		if r.NotReady {
			k.Kind = IncidentStall
		}
	}
	return k
}

// Consumer returns the name of the key's target or consumer. ok is false for any other stage.
func (k Key) Consumer() (name string, ok bool) { return ConsumerName(k.Component) }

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

	topic rules.Topic
}

// Change is the beginning or the end of an Incident.
type Change struct {
	Incident
	Ended time.Time // zero for a beginning
}

// incidentKey returns the key of the rules.Incident that this history entry belongs to.
func (i Incident) incidentKey() rules.Key { return rules.IncidentKey(i.Component, i.topic) }

// updateOpenEntries returns the beginnings and ends of incidents that the history must record after
// a health check. The history has an entry for each level that an incident has reached, and
// w.openEntries holds those that have not ended. The caller holds w.mu.
func (w *Watch) updateOpenEntries(reasons []Reason, now time.Time) (changes []Change) {
	var openEntries []Incident
	highestLevel := map[rules.Key]Level{}

	// End the entries whose incidents have ended, and refresh the others.
	for _, entry := range w.openEntries {
		key := entry.incidentKey()
		incident := w.state.Incidents[key]
		if !incident.Open {
			changes = append(changes, Change{Incident: entry, Ended: now})
			continue
		}

		_, entry.Notified = w.state.Notified[key]
		entry.Present = incident.CausePresent
		entry.Acknowledged = incident.Level == rules.OK // Only a pause lowers an open incident to OK.
		entry.Restored = entry.Restored && !incident.CausePresent
		openEntries = append(openEntries, entry)
		highestLevel[key] = max(highestLevel[key], entry.Level)
	}

	// Begin an entry for each incident that has reached a new level. The first reason at that
	// level describes it.
	for _, reason := range reasons {
		key := reason.incidentKey()
		level := Level(w.state.Incidents[key].Level)
		if level != reason.Level() || level <= highestLevel[key] {
			continue
		}

		entry := Incident{
			Key:     reason.Key(),
			Since:   *cmp.Or(reason.Since, &now),
			Detail:  cmp.Or(reason.redactedDetail, reason.Detail),
			Present: true,
			topic:   reason.cause().Topic,
		}
		changes = append(changes, Change{Incident: entry})
		openEntries = append(openEntries, entry)
		highestLevel[key] = entry.Level
	}

	w.openEntries = openEntries
	return changes
}

// stateOfIncidents rebuilds the state of the rules from the open incidents, for a log that
// has no saved state. Each incident gets the highest level among its entries.
func stateOfIncidents(openEntries []Incident) rules.State {
	state := rules.State{
		Incidents: map[rules.Key]rules.Incident{},
		Notified:  map[rules.Key]rules.Incident{},
	}
	for _, entry := range openEntries {
		key := entry.incidentKey()
		if Level(state.Incidents[key].Level) >= entry.Level {
			continue
		}

		state.LastSerial++
		incident := rules.Incident{
			Open:            true,
			Level:           rules.Level(entry.Level),
			Cause:           entry.Kind,
			Since:           entry.Since,
			AffectedThrough: math.MaxInt64, // The first check lowers it to the head of the log.
			NeedsSuccess:    entry.Kind == IncidentStall,
			Count:           math.MaxInt32, // The first real count must not look like growth.
			Serial:          state.LastSerial,
			Occurrences:     1,
		}
		state.Incidents[key] = incident
		if entry.Notified {
			state.Notified[key] = incident
		}
	}
	return state
}
