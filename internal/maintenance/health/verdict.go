package health

import "slices"

// Verdict is the health of a target, a consumer or a relay.
type Verdict struct {
	Level   Level
	State   string   // It is a short label, such as "stalled".
	Reasons []Reason // The worst comes first.
}

// Other packages test for these values of Verdict.State.
const (
	Healthy      = "healthy"
	Stalled      = "stalled"
	NotConnected = "not connected yet"
	Offline      = "offline"
	Paused       = "paused"
	Failing      = "failing"
)

// stateBySymptom gives the state of a stage that is not critical. The first matching row wins.
var states = []struct{ symptom, state string }{
	{Unconnected, NotConnected},
	{Apart, Offline},
	{Still, Paused}, // Below the level Critical, only a pause has this symptom.
	{Dead, "dead events"},
	{Retried, Failing},
	{Behind, "behind"},
	{Unproven, "not recovered"},
	{TargetSilent.symptom, "silent"},
}

// ConsumerVerdict returns the health of a target or consumer, given all reasons of its node.
func Of(list []Reason, name string) Verdict {
	return OfStages(list, Component(name))
}

// StagesVerdict returns the combined health of the given stages.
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
