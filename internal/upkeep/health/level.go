package health

import (
	"slices"

	"outlog/internal/base/human"
)

// Level says how urgent a list of reasons is. Its value is the exit status of
// `outlog status --check`, and decides the colour of a page.
type Level int

// The levels, from best to worst.
const (
	OK       Level = iota // nothing needs attention, although there may be warnings
	Degraded              // events flow, but something needs attention
	Critical              // writes fail, or a whole target or source is stalled
)

// Level returns how urgent the reason is.
func (r Reason) Level() Level {
	switch {
	case r.NotReady:
		return Critical
	case r.Severity == Problem || r.Lasting:
		return Degraded
	}
	return OK
}

// LevelOf returns the worst level in a list.
func LevelOf(list []Reason) Level {
	worst := OK
	for _, r := range list {
		worst = max(worst, r.Level())
	}
	return worst
}

// Urgent returns the reasons that need attention: those whose level is not OK.
func Urgent(list []Reason) []Reason {
	return slices.DeleteFunc(slices.Clone(list), func(r Reason) bool { return r.Level() == OK })
}

// Verdict is the health of one target or consumer.
type Verdict struct {
	Level Level
	// State is "stalled", "paused", "dead events", "failing", "behind", "not recovered" or
	// "healthy": the first that applies.
	State   string
	Reasons []Reason // worst first
}

// Of returns the verdict on one target or consumer, given all reasons of its node.
func Of(list []Reason, name string) Verdict {
	v := Verdict{State: "healthy"}
	for _, r := range list {
		if r.Component == Component(name) {
			v.Reasons = append(v.Reasons, r)
		}
	}
	v.Reasons = Sort(v.Reasons)
	v.Level = LevelOf(v.Reasons)
	has := func(symptom string) bool {
		return slices.ContainsFunc(v.Reasons, func(r Reason) bool { return r.Symptom == symptom })
	}
	switch {
	case v.Level == Critical:
		v.State = "stalled"
	case has(Still):
		v.State = "paused"
	case has(Dead):
		v.State = "dead events"
	case has(Retried):
		v.State = "failing"
	case has(Behind):
		v.State = "behind"
	case has(Unproven):
		v.State = "not recovered"
	}
	return v
}

// Component returns the Reason.Component of a target or consumer.
func Component(name string) string { return consumerPrefix + human.Printable(name) }

const consumerPrefix = "consumer "
