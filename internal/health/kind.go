package health

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/health/rules"
)

// Kind is a kind of problem. catalogue.go defines all kinds.
type Kind struct {
	name, symptom string
	cause         rules.Cause

	// The options noteAtFirst, warningSeverity, routine and hung set these fields.
	startsAsNote       bool
	hasWarningSeverity bool
	isRoutine          bool
	meansHung          bool
}

// catalogue has all kinds, in the order of their definition.
var catalogue []*Kind

// kindForCause defines a kind of problem, and adds it to the catalogue. Several kinds may describe
// the same cause: a target may be stalled because its receiver fails, or because it has no worker.
func kindForCause(name, symptom string, cause rules.Cause, options ...func(*Kind)) *Kind {
	k := &Kind{name: name, symptom: symptom, cause: cause}
	for _, apply := range options {
		apply(k)
	}
	catalogue = append(catalogue, k)
	return k
}

// fault defines a kind that opens an incident. The incident's topic is the symptom, unless an
// option sets another.
func fault(name, symptom string, level Level, options ...func(*Kind)) *Kind {
	cause := rules.Cause{Name: name, Topic: rules.Topic(symptom), Level: rules.Level(level)}
	return kindForCause(name, symptom, cause, options...)
}

// finding defines a kind that is only displayed, and opens no incident.
func finding(name, symptom string, level Level, options ...func(*Kind)) *Kind {
	return kindForCause(name, symptom, rules.Cause{Name: name, Level: rules.Level(level)}, options...)
}

// note defines a finding that needs no attention.
func note(name, symptom string, options ...func(*Kind)) *Kind {
	return finding(name, symptom, OK, options...)
}

// The following functions are the options of a kind.

// flowTopic makes the kind part of its stage's incident about the flow of events.
func flowTopic(k *Kind) { k.cause.Topic = rules.FlowTopic }

// diskSpaceTopic makes the kind part of the incident about disk space.
func diskSpaceTopic(k *Kind) { k.cause.Topic = rules.DiskSpaceTopic }

// needsSuccess keeps the incident open until the stage has had a success.
func needsSuccess(k *Kind) { k.cause.NeedsSuccess = true }

// noteAtFirst shows the reason as a note until its cause is visible, instead of hiding it.
func noteAtFirst(k *Kind) { k.startsAsNote = true }

// warningSeverity gives the reason the severity Warning at any level.
func warningSeverity(k *Kind) { k.hasWarningSeverity = true }

// routine keeps the reason out of the service's log, because it is normal at a first start, or
// because its source logs it.
func routine(k *Kind) { k.isRoutine = true }

// hung means that outlog itself makes no progress, so that a restart may help; see Watch.Hung.
func hung(k *Kind) { k.meansHung = true }

// after sets how long the cause must hold before it is visible.
func after(d time.Duration) func(*Kind) {
	return func(k *Kind) { k.cause.VisibleAfter = d }
}

// Reason returns a reason of this kind. Its Since will be the time of the first check that finds
// it.
func (k *Kind) Reason(component, detail, advice string) Reason {
	return k.ReasonSince(component, time.Time{}, detail, advice)
}

// ReasonSince returns a reason of this kind for a problem whose beginning is known.
func (k *Kind) ReasonSince(component string, since time.Time, detail, advice string) Reason {
	r := Reason{
		Component: component,
		Symptom:   k.symptom,
		Since:     timeOrNil(since),
		Detail:    detail,
		Advice:    advice,
		kind:      k,
	}
	return r.withLevel(Level(k.cause.Level))
}

// Name returns the name under which the kind is stored.
func (k *Kind) Name() string { return k.name }

// Is reports whether a reason has this kind.
func (k *Kind) Is(r Reason) bool { return r.kind == k }

// withLevel returns a copy of r at the given level. The released JSON of a Reason has no field for
// the level, so it is encoded in three others: NotReady means Critical, and the severity Problem
// means Degraded. A kind that always has the severity Warning uses Lasting for Degraded instead.
func (r Reason) withLevel(level Level) Reason {
	r.Severity = Problem
	if level == OK || r.kind.hasWarningSeverity {
		r.Severity = Warning
	}

	r.NotReady = level == Critical
	r.Lasting = level == Degraded && r.kind.hasWarningSeverity
	return r
}

// cause returns the reason's cause for the rules. A reason that another program has created has no
// kind, and is treated as a fault at the reason's level.
func (r Reason) cause() rules.Cause {
	if r.kind != nil {
		return r.kind.cause
	}
	return ownCause(r.Symptom, r.Level())
}

// withOwnDefaults completes a reason that a program has created. Without a symptom, it would open no incident.
func (r Reason) withOwnDefaults() Reason {
	// These become labels of a metric, which must be UTF-8.
	r.Component = cmp.Or(strings.ToValidUTF8(r.Component, "\uFFFD"), defaultOwnComponent)
	r.Symptom = cmp.Or(strings.ToValidUTF8(r.Symptom, "\uFFFD"), defaultOwnSymptom)
	r.Detail = cmp.Or(r.Detail, r.Symptom)

	// A severity such as "critical" or "error" is meant to cause an alarm.
	if r.Severity != "" && r.Severity != Warning {
		r.Severity = Problem
	}
	return r
}

// OwnCheckPanicked returns the reason for a program's check that has panicked.
func OwnCheckPanicked(value any) Reason {
	return Reason{Severity: Problem, Detail: fmt.Sprint("a check has panicked: ", value)}
}

// OwnCheckTimedOut returns the reason for a program's check that has missed its deadline.
func OwnCheckTimedOut() Reason {
	return Reason{
		Severity: Problem,
		Detail:   "a check of AddReasons has not returned in time",
		Advice:   "find what the check waits for; do slow work in the background, and let the check report its last result",
	}
}

// ownCause returns the cause of a reason without a kind. Its name is stored, and differs for each level.
func ownCause(symptom string, level Level) rules.Cause {
	return rules.Cause{Name: fmt.Sprint(symptom, " ", level), Topic: rules.Topic(symptom), Level: rules.Level(level)}
}

// timerKey returns the key of the reason's timer.
func (r Reason) timerKey() rules.Key { return rules.TimerKey(r.Component, r.cause()) }

// incidentKey returns the key of the incident that the reason belongs to.
func (r Reason) incidentKey() rules.Key {
	return rules.IncidentKey(r.Component, r.cause().Topic)
}

// SentReason is a Reason as a service sends it to a command. The JSON of a Reason lacks its kind.
type SentReason struct {
	Reason
	Kind string `json:"kind,omitempty"`
}

// ToSend returns a reason together with the name of its kind.
func ToSend(r Reason) SentReason {
	if r.kind == nil {
		return SentReason{Reason: r}
	}
	return SentReason{Reason: r, Kind: r.kind.name}
}

// Received undoes ToSend.
func (s SentReason) Received() Reason {
	if i := slices.IndexFunc(catalogue, func(k *Kind) bool { return k.name == s.Kind }); i >= 0 {
		s.kind = catalogue[i]
	}
	return s.Reason
}
