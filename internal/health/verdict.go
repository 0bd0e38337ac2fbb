package health

import "slices"

// Verdict is the health of a target, a consumer or a relay.
type Verdict struct {
	Level   Level
	State   string   // a short label, such as "stalled"
	Reasons []Reason // The worst comes first.
}

// Other packages test for these values of Verdict.State.
const (
	Healthy       = "healthy"
	Stalled       = "stalled"
	Blocked       = "blocked" // by a log that cannot be written
	NotConnected  = "not connected yet"
	Offline       = "offline"
	Paused        = "paused"
	Failing       = "failing"
	AwaitsReplica = "waiting for the replica"
)

// stateBySymptom gives the state of a stage that is not critical. The first matching row wins.
var stateBySymptom = []struct{ symptom, state string }{
	{SymptomSiteNotConnected, NotConnected},
	{SymptomNotUploaded, Offline},
	{SymptomNoProgress, Paused}, // Below the level Critical, only a pause has this symptom.
	{SymptomDeadEvent, "dead events"},
	{SymptomFailingEvent, Failing},
	{SymptomBehind, "behind"},
	{SymptomNotRecovered, "not recovered"},
	{TargetSilent.symptom, "silent"},
}

// ConsumerVerdict returns the health of a target or consumer, given all reasons of its node.
func ConsumerVerdict(reasons []Reason, name string) Verdict {
	verdict := StagesVerdict(reasons, ConsumerComponent(name))

	// While writes fail, only the storage has a reason, so that one cause gives one alarm.
	i := slices.IndexFunc(reasons, Reason.blocksDeliveries)
	if i < 0 || verdict.State == Stalled || verdict.State == Paused {
		return verdict
	}
	return Verdict{Level: Critical, State: Blocked, Reasons: slices.Insert(verdict.Reasons, 0, reasons[i])}
}

// StagesVerdict returns the combined health of the given stages.
func StagesVerdict(reasons []Reason, components ...string) Verdict {
	verdict := Verdict{State: Healthy}
	for _, r := range reasons {
		if slices.Contains(components, r.Component) {
			verdict.Reasons = append(verdict.Reasons, r)
		}
	}
	verdict.Reasons = SortAndDeduplicate(verdict.Reasons)
	verdict.Level = WorstLevel(verdict.Reasons)

	if verdict.Level == Critical {
		verdict.State = Stalled
		return verdict
	}
	if verdict.Level == Degraded {
		verdict.State = "needs attention"
	}
	for _, row := range stateBySymptom {
		if slices.ContainsFunc(verdict.Reasons, func(r Reason) bool { return r.Symptom == row.symptom }) {
			verdict.State = row.state
			break
		}
	}
	return verdict
}
