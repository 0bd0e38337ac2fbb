package admin

import (
	"slices"

	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/health"
	"outlog/internal/source/capturestate"
)

// Snapshot is a status together with its health. Commands, pages and metrics only show it, and judge nothing.
type Snapshot struct {
	Status
	// Health lists all reasons, the worst first. It is left out when there is none.
	Health []health.Reason `json:"health,omitempty"`
}

// With returns the snapshot of a status and the reasons of its node.
func (s Status) With(reasons []health.Reason) Snapshot {
	s.Capture = TablesWith(s.Capture, reasons)
	return Snapshot{s, reasons}
}

// TablesWith returns captured tables with the state that a service cannot store, because its log takes no writes.
func TablesWith(tables []capturestate.Table, reasons []health.Reason) []capturestate.Table {
	tables = slices.Clone(tables)
	for i := range tables {
		t := &tables[i]
		for _, r := range reasons {
			if health.ChangesNotStored.Is(r) && r.Component == capturestate.Component(t.Name) {
				t.State, t.Reason = capturestate.Failing, r.Detail
			}
		}
	}
	return tables
}

// Level returns the level of the whole node.
func (s Snapshot) Level() health.Level { return health.WorstLevel(s.Health) }

// Headline is health.Headline, but does not claim that events flow while `outlog run` has nowhere to send them.
func (s Snapshot) Headline() string {
	headline := health.Headline(s.Health)
	if headline == health.HealthyHeadline && s.Run && len(s.Rows()) == 0 {
		return "There is no target, so events are only kept."
	}
	return headline
}

// Row is a target, a consumer or a relay, with the verdict on it. A relay has the name of its queue.
type Row struct {
	health.Consumer
	Verdict health.Verdict
}

// IsRelay reports whether the row is that of the stream's relay or mirror, or of the link to headquarters.
func (r Row) IsRelay() bool { return parked.IsRelay(r.Name) }

// Rows returns the relays that exist, and then the consumers.
func (s Snapshot) Rows() (rows []Row) {
	relay := func(queue string, r *health.Relay, stages ...string) {
		c := health.Consumer{Name: queue, Position: r.Position, Backlog: r.Backlog, Running: true}
		rows = append(rows, Row{c, health.StagesVerdict(s.Health, stages...)})
	}
	if s.Relay.Exists() || s.Relay.Dead > 0 {
		relay(parked.Relay, &s.Relay, health.RelayStage, health.MirrorStage, health.BrokerStage, health.StreamStage)
	}
	if s.Upstream != nil {
		relay(parked.Upstream, s.Upstream, health.LinkStage)
	}
	for _, c := range s.Consumers {
		rows = append(rows, Row{c, health.ConsumerVerdict(s.Health, c.Name)})
	}
	return rows
}
