package admin

import (
	"slices"

	"outlog/internal/admin/capturestate"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
)

// Snapshot is a status together with the node's health. Commands, pages and metrics display it,
// and do not evaluate health themselves.
type Snapshot struct {
	Status

	// Health lists all problems and warnings, worst first.
	Health []health.Reason `json:"health,omitempty"`
}

// WithHealth combines the status with the result of the node's health check.
func (s Status) WithHealth(reasons []health.Reason) Snapshot {
	s.Capture = TablesWithHealth(s.Capture, reasons)
	return Snapshot{s, reasons}
}

// TablesWithHealth returns a copy of the captured tables, in which those whose changes cannot be
// written to the log are marked as failing. The service cannot write that failure to the log
// either, so it has to be taken from the health reasons.
func TablesWithHealth(tables []capturestate.Table, reasons []health.Reason) []capturestate.Table {
	tables = slices.Clone(tables)
	for i := range tables {
		table := &tables[i]
		for _, reason := range reasons {
			if health.ChangesNotStored.Is(reason) && reason.Component == capturestate.Component(table.Name) {
				table.State, table.Reason = capturestate.Failing, reason.Detail
			}
		}
	}
	return tables
}

// Level returns the health level of the whole node.
func (s Snapshot) Level() health.Level { return health.WorstLevel(s.Health) }

// Headline summarizes the node's health in one sentence. Unlike health.Headline, it does not
// claim that events flow if `outlog run` has nowhere to send them.
func (s Snapshot) Headline() string {
	headline := health.Headline(s.Health)
	if headline == health.HealthyHeadline && s.IsRunLog && len(s.Rows()) == 0 {
		return "There is no target, so events are only kept."
	}
	return headline
}

// Row is a line of the status table: a target, a consumer or a relay, with its health verdict. A
// relay's name is parked.Relay or parked.Upstream.
type Row struct {
	health.Consumer
	Verdict       health.Verdict
	AwaitsReplica bool // Its new events are held until the replica has caught up.
}

// IsRelay reports whether the row describes the stream's relay, the mirror, or the link to
// headquarters.
func (r Row) IsRelay() bool { return parked.IsRelay(r.Name) }

// Rows returns the lines of the status table: first the relays that exist, and then the consumers.
func (s Snapshot) Rows() (rows []Row) {
	addRelay := func(queue string, r *health.Relay, stages ...string) {
		c := health.Consumer{Name: queue, Position: r.Position, Backlog: r.Backlog, Running: true, LastSuccess: health.LastPublication(r)}
		rows = append(rows, Row{Consumer: c, Verdict: health.StagesVerdict(s.Health, stages...)})
	}

	if s.Relay.Exists() || s.Relay.Dead > 0 {
		addRelay(parked.Relay, &s.Relay, health.RelayStage, health.MirrorStage, health.BrokerStage, health.StreamStage)
	}
	if s.Upstream != nil {
		addRelay(parked.Upstream, s.Upstream, health.LinkStage)
	}

	for _, c := range s.Consumers {
		row := Row{Consumer: c, Verdict: health.ConsumerVerdict(s.Health, c.Name)}
		row.AwaitsReplica = s.ReplicaLag.IsHolding() && c.HasDoRoutes && c.Running
		if row.AwaitsReplica && row.Verdict.State == health.Healthy {
			row.Verdict.State = health.AwaitsReplica // The replica has the reason, so that one cause gives one alarm.
		}
		if row.Verdict.State == health.Stalled && c.PausedBy == parked.ByCopy {
			row.Verdict.State = health.Paused // It stays critical until an operator confirms that pause.
		}
		rows = append(rows, row)
	}
	return rows
}
