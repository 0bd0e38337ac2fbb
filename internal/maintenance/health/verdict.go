package health

import "slices"

// Verdict is the health of a target, a consumer or a relay.
type Verdict struct {
	Level   Level
	State   string   // in a word or two
	Reasons []Reason // worst first
}

// The states that other packages tell apart.
const (
	Healthy      = "healthy"
	Stalled      = "stalled"
	NotConnected = "not connected yet"
	Offline      = "offline"
	Paused       = "paused"
	Failing      = "failing"
)

// states has the state for each symptom, unless the stage is critical. The first that applies counts.
var states = []struct{ symptom, state string }{
	{Unconnected, NotConnected},
	{Apart, Offline},
	{Still, Paused},
	{Dead, "dead events"},
	{Retried, Failing},
	{Behind, "behind"},
	{Unproven, "not recovered"},
	{TargetSilent.symptom, "silent"},
}

// Of returns the verdict on a target or consumer, given all reasons of its node.
func Of(list []Reason, name string) Verdict { return OfStages(list, Component(name)) }

// OfStages returns one verdict on some stages.
func OfStages(list []Reason, components ...string) Verdict {
	v := Verdict{State: Healthy}
	for _, r := range list {
		if slices.Contains(components, r.Component) {
			v.Reasons = append(v.Reasons, r)
		}
	}
	v.Reasons = Sort(v.Reasons)
	v.Level = LevelOf(v.Reasons)
	if v.Level == Critical {
		v.State = Stalled
		return v
	}
	if v.Level == Degraded {
		v.State = "needs attention"
	}
	for _, s := range states {
		if slices.ContainsFunc(v.Reasons, func(r Reason) bool { return r.Symptom == s.symptom }) {
			v.State = s.state
			break
		}
	}
	return v
}
