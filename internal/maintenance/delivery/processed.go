package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// ProcessedEvent is an event that a consumer has delivered, or has skipped for the reason Filtered
// or Overtaken.
type ProcessedEvent struct {
	Position int64
	Skipped  bool
}

// canResendSQL holds for a processed event o, unless it is superseded.
var canResendSQL = wasProcessedSQL + ` AND NOT ` + parked.IsSuperseded

// CanResend reports whether a consumer has delivered or filtered out the event at a position. A
// superseded event is never sent again.
func CanResend(ctx context.Context, q store.Querier, name string, position int64) (bool, error) {
	query := `SELECT 1` + fromConsumerAndLogWhere + `o.position = ?2 AND ` + canResendSQL
	return store.Found(q.QueryRowContext(ctx, query, name, position), new(int))
}

// Period is a closed range of time. Until may be zero.
type Period struct {
	Since, Until time.Time
	Start, End   int64 // the events appended in it, as Start <= position < End
}

// ListProcessed returns the events of a period for which CanResend is true, in log order. These were
// appended in the period, became due in it, or have waited behind an event that did. Without the last
// kind, a replay would leave the receiver with an aggregate's older state.
//
// It reads the headers of all events before the period's end.
func ListProcessed(ctx context.Context, q store.Querier, name string, period Period, now time.Time) ([]ProcessedEvent, error) {
	// history follows each aggregate back from its last event to the first that became due.
	selectProcessed := `SELECT o.position, ` + wasNotSentSQL + fromConsumerAndLogWhere + canResendSQL
	query := `
		WITH RECURSIVE due AS MATERIALIZED (
			SELECT o.aggregate_type, o.aggregate_id, min(o.position) AS first
			` + fromConsumerAndLogWhere + `o.position < ?2 AND ` + becameDueSQL("?1", "?4") + ` AND ` + canResendSQL + `
			GROUP BY 1, 2
		), history (position, first) AS (
			SELECT last_position, first FROM due CROSS JOIN outlog_aggregates USING (aggregate_type, aggregate_id)
			UNION SELECT previous_position, first FROM history CROSS JOIN outbox USING (position)
			WHERE previous_position >= first)
		` + selectProcessed + `
			AND o.position IN (SELECT position FROM history WHERE position < ?2)
			AND coalesce(` + sentEarlyAtSQL("?1") + `, ` + parked.NotBeforeSQL + `, 0) <= ?7
		UNION ALL ` + selectProcessed + `
			AND o.position >= ?2 AND o.position < ?3 AND ` + inPeriodSQL("?1", "?4") + `
		ORDER BY 1`

	filter := Filter{Since: period.Since, Until: period.Until}
	args := append([]any{name, period.Start, period.End, now.UnixMicro()}, filter.args()...)
	scan := func(rows *sql.Rows, e *ProcessedEvent) error { return rows.Scan(&e.Position, &e.Skipped) }
	return store.All(ctx, q, scan, query, args...)
}
