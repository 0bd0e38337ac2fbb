package parked

import (
	"cmp"
	"context"
	"database/sql/driver"
	"fmt"
	"strings"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// Group is how many events DoneAll takes. One statement for many events costs much less than one
// for each.
const Group = 16

// ForGroups returns a statement for each size of a group, at the index of that size. It replaces
// IDS with as many arguments, from the third on.
func ForGroups(statement string) (sized [Group + 1]string) {
	var list []string
	for n := 1; n <= Group; n++ {
		list = append(list, fmt.Sprint("?", n+2))
		sized[n] = strings.ReplaceAll(statement, "IDS", strings.Join(list, ", "))
	}
	return sized
}

// GroupArgs returns the arguments for a statement of ForGroups.
func GroupArgs(first, second any, eventIDs []string) []any {
	args := append(make([]any, 0, 2+len(eventIDs)), first, second)
	for _, id := range eventIDs {
		args = append(args, id)
	}
	return args
}

// DoneAll removes 1 to Group running events that have succeeded. It returns the aggregates in
// which other events are blocked; the caller must call Next or Claim for each. After
// ErrNotRunning the caller must undo the transaction.
func (q Queue) DoneAll(ctx context.Context, tx *store.Tx, eventIDs []string) (lines []outbox.Aggregate, err error) {
	args := GroupArgs(q.Consumer, Running, eventIDs)
	if err := tx.Scan(ctx, selectLines[len(eventIDs)], args, func(v []driver.Value) bool {
		lines = append(lines, outbox.Aggregate{Type: as[string](v[0]), ID: as[string](v[1])})
		return true
	}); err != nil {
		return nil, err
	}
	if n, err := store.Affected(tx.ExecContext(ctx, deleteGroup[len(eventIDs)], args...)); err != nil || n != int64(len(eventIDs)) {
		return nil, cmp.Or(err, ErrNotRunning)
	}
	return lines, nil
}

var (
	// The + keeps SQLite from reading all running events.
	selectLines = ForGroups(`SELECT aggregate_type, aggregate_id FROM outlog_parked k WHERE consumer = ?1 AND +state = ?2 AND event_id IN (IDS)
		AND EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = k.aggregate_type AND aggregate_id = k.aggregate_id AND state = 'blocked') > 0`)
	deleteGroup = ForGroups(`DELETE FROM outlog_parked WHERE consumer = ?1 AND +state = ?2 AND event_id IN (IDS)`)
)

// Claim is Next for a caller that can run the next event at once. If only blocked events of the
// aggregate are parked, the first has never run, and wanted accepts it, Claim marks that one as
// running and returns it with its payload. Otherwise it calls Next and returns nil.
func (q Queue) Claim(ctx context.Context, tx *store.Tx, a outbox.Aggregate, wanted func(*outbox.Record) bool) (r *outbox.Record, err error) {
	if err := tx.Scan(ctx, selectClaim, []any{q.Consumer, a.Type, a.ID}, func(v []driver.Value) bool {
		r = &outbox.Record{AggregateType: a.Type, AggregateID: a.ID, Position: as[int64](v[0]), EventID: as[string](v[1]), AggregateVersion: as[int64](v[2]),
			Previous: as[int64](v[3]), Type: as[string](v[4]), SchemaVersion: int(as[int64](v[5])), ContentType: as[string](v[6]),
			RawHeaders: as[string](v[7]), CreatedAt: time.UnixMicro(as[int64](v[8])).UTC(), Payload: as[[]byte](v[9])}
		return false
	}); err != nil {
		return nil, err
	}
	if r != nil && wanted(r) {
		return r, q.Start(ctx, tx, r.EventID, false)
	}
	_, err = q.Next(ctx, tx, a)
	return nil, err
}

// selectClaim relies on 'blocked' sorting before all other states.
const selectClaim = `SELECT o.position, o.event_id, o.aggregate_version, o.previous_position, o.type, o.schema_version, o.content_type, o.headers, o.created_at, ` + Payload + `
	FROM outlog_parked k CROSS JOIN outbox o ON o.position = k.position AND o.event_id = k.event_id
	WHERE k.consumer = ?1 AND k.attempts = 0 AND k.failed_at = 0 AND k.deaths = 0 AND k.event_id = (SELECT event_id FROM outlog_parked INDEXED BY outlog_parked_aggregate
		WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state = 'blocked' ORDER BY position LIMIT 1)
	AND NOT EXISTS (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate WHERE consumer = ?1 AND aggregate_type = ?2 AND aggregate_id = ?3 AND state > 'blocked')`

// as returns a value of the driver, or the zero value if it has another type.
func as[T any](v driver.Value) T {
	t, _ := v.(T)
	return t
}
