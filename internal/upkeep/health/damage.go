package health

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// FindDamage reads all of outlog's tables, and returns the first damage that it finds. It takes a
// twentieth of the time at most. Each table is one read, except the log: a read that takes hours
// would make the write-ahead log grow for so long.
func FindDamage(ctx context.Context, q store.Querier) (damage, err error) {
	tables, err := store.All(ctx, q, func(rows *sql.Rows, name *string) error { return rows.Scan(name) }, `SELECT name FROM sqlite_schema
		WHERE type = 'table' AND (name GLOB 'outlog_*' OR name GLOB 'intake_*' OR name GLOB 'capture_*' OR name GLOB 'fleet_*') AND name NOT GLOB '*[^a-z_]*'`)
	for i := 0; i < len(tables) && err == nil; i++ {
		var result string
		err = runThrottled(ctx, func() error { return q.QueryRowContext(ctx, `PRAGMA quick_check(`+tables[i]+`)`).Scan(&result) })
		if err == nil && result != "ok" {
			return errors.New("table " + tables[i] + ": " + retry.FirstLine(strings.TrimPrefix(result, "*** in database main ***\n"))), nil
		}
	}
	for after := (sql.Null[int64]{Valid: true}); after.Valid && err == nil; {
		var unindexed int64 // instr makes SQLite read every page of a payload
		err = runThrottled(ctx, func() error {
			return q.QueryRowContext(ctx, `SELECT max(position), count(*) FILTER (WHERE NOT indexed_id), sum(instr(payload, x'ff00') + length(headers))
				FROM (SELECT position, payload, headers, EXISTS (SELECT 1 FROM outbox i WHERE i.event_id = o.event_id) AS indexed_id
					FROM outbox o WHERE position > ? ORDER BY position LIMIT 500)`, after.V).Scan(&after, &unindexed, new(any))
		})
		if unindexed > 0 {
			return errors.New("table outbox: an event is missing from the index of ids"), nil
		}
	}
	if sqlcode.IsDamaged(err) {
		return err, nil
	}
	return nil, err
}

// runThrottled runs a step, and then rests 19 times as long.
func runThrottled(ctx context.Context, step func() error) error {
	began := time.Now()
	if err := step(); err != nil {
		return err
	}
	retry.Pause(ctx, 19*time.Since(began))
	return ctx.Err()
}
