package health

import (
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/private"
	"outlog/internal/engine/delivery"
	"outlog/store"
)

// planChecker is a Querier that fails its test for a query that would read or sort a whole table of
// events.
type planChecker struct {
	store.Querier
	t *testing.T
}

func (p planChecker) check(ctx context.Context, query string, args []any) {
	steps, err := store.All(ctx, p.Querier, func(rows *sql.Rows, step *string) error {
		return rows.Scan(new(int), new(int), new(int), step)
	}, "EXPLAIN QUERY PLAN "+query, args...)
	require.NoError(p.t, err)
	for i, step := range steps {
		require.NotRegexp(p.t, `^SCAN (outbox|outlog_parked|o)\b`, step, query)
		if step == "USE TEMP B-TREE FOR ORDER BY" {
			require.NotRegexp(p.t, `^SEARCH (outbox|outlog_parked)\b`, steps[i-1], query)
		}
	}
}

func (p planChecker) QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error) {
	p.check(ctx, query, args)
	return p.Querier.QueryContext(ctx, query, args...)
}

func (p planChecker) QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row {
	p.check(ctx, query, args)
	return p.Querier.QueryRowContext(ctx, query, args...)
}

// TestCostIsBounded: with more waiting events than delivery.CountLimit, every count stops there, no query
// scans or sorts a table of events, and the judgement is still right.
func TestCostIsBounded(t *testing.T) {
	ctx := t.Context()
	db, err := store.Open(ctx, store.Options{Path: filepath.Join(t.TempDir(), "outlog.db")})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Update(ctx, func(tx *store.Tx) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('crm', 0, 0, '["*"]', 0, 0)`); err != nil {
			return err
		}
		_, err := tx.ExecContext(ctx, `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1 + 50)
			INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, next_attempt_at, last_error, parked_at, failing_since)
			SELECT 'crm', i, i, 'order', i, iif(i <= 2, 'dead', 'retrying'), ?2, 'answered 500', ?2, iif(i <= 2, 0, ?2 + i) FROM n`, delivery.CountLimit, ago(time.Hour).UnixMicro())
		return err
	}))
	q := planChecker{db.Reader(), t}
	cursors, err := ReadCursors(ctx, q, true)
	require.NoError(t, err)
	c := ConsumerFacts{Consumer: cursors.Consumers[0], Live: &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: now}}, Limit: Limit{MaxDelay: time.Minute, SilentAfter: time.Minute}}
	require.NoError(t, c.ReadPending(ctx, q, now))
	require.Equal(t, []int64{delivery.CountLimit + 1, delivery.CountLimit + 1, 2}, []int64{c.Retrying, c.Failing, c.Dead})
	require.Equal(t, "3", c.LongestFailing.EventID)
	require.Contains(t, NotReadyMessages(reasonsAfter(time.Minute, Facts{Consumers: []ConsumerFacts{c}}))[0], "; 10,000+ events are failing")
}

func TestFormatCount(t *testing.T) {
	require.Equal(t, []string{"0", "999", "1,000", "10,000", "10,000+"}, []string{FormatCount(0), FormatCount(999), FormatCount(1000), FormatCount(10_000), FormatCount(10_001)})
}

func TestThrottledRateText(t *testing.T) {
	for pace, want := range map[float64]string{0: "", 0.1: "one request every 10 s", 0.4: "one request every 2.5 s", 1: "one request per second",
		2.5: "2.5 requests per second", 1250: "1,250 requests per second"} {
		require.Equal(t, want, Consumer{ThrottledRate: pace}.ThrottledRateText())
	}
}
