package admin

import (
	"context"
	"fmt"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/fleet/subscription"
	"outlog/internal/health"
	"outlog/store"
)

// readSubscriptions returns the stored state of each subscription. hasOwner says whether a running process owns
// the database. If none does, it corrects the links that a killed process has left.
func readSubscriptions(ctx context.Context, q store.Querier, hasOwner bool) ([]subscription.Status, error) {
	statuses, err := subscription.ReadStatuses(ctx, q)
	if err != nil {
		return nil, err
	}
	if hasOwner {
		return statuses, nil
	}

	for i := range statuses {
		s := &statuses[i]
		s.Lag = nil
		if s.State != subscription.Former && !s.State.NeedsOperator() {
			s.State, s.Reason = subscription.Stopped, ""
		}
	}
	return statuses, nil
}

// SourceRow is a subscription in a status, with its health level.
type SourceRow struct {
	subscription.Status
	Level health.Level
}

// SourceRows returns a row for each subscription, by name.
func (s Snapshot) SourceRows() (rows []SourceRow) {
	for _, status := range s.Subscriptions {
		verdict := health.StagesVerdict(s.Health, health.Stage(health.SubscriptionStage, status.Name))
		rows = append(rows, SourceRow{status, verdict.Level})
	}
	return rows
}

// Label returns the state for people.
func (r SourceRow) Label() string { return strings.ReplaceAll(string(r.State), "_", " ") }

// LagText returns the number of unread messages, or "unknown".
func (r SourceRow) LagText() string {
	if r.Lag == nil {
		return "unknown"
	}
	return human.Number(int64(*r.Lag))
}

// Omissions describes the source's events that were never stored.
func (r SourceRow) Omissions() (lines []string) {
	add := func(events int64, format string) {
		if events > 0 {
			lines = append(lines, fmt.Sprintf(format, human.Count(events, "event was", "events were")))
		}
	}
	add(r.Missing, "at least %s missing from the stream before the first message that was read")
	add(r.Skipped, "at least %s skipped, because the subscription began with consumer.Now")
	add(r.GivenUp, "at least %s given up by an operator")
	if r.UncountedGaps > 0 {
		lines = append(lines, "an operator has accepted "+human.Count(r.UncountedGaps, "gap", "gaps")+" with an unknown number of events")
	}

	var drops []string
	for _, drop := range r.Dropped {
		drops = append(drops, human.Number(drop.Events)+" "+human.Printable(drop.Type))
	}
	if len(drops) > 0 {
		lines = append(lines, "Types has dropped "+strings.Join(drops, ", "))
	}
	return lines
}
