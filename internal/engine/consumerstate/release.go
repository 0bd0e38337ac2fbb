package consumerstate

import (
	"context"
	"database/sql"
	"encoding/json"

	"outlog/internal/engine/parked"
	"outlog/internal/engine/timers"
	"outlog/store"
)

// This file has the columns of outlog_consumers that a release reads and writes. Package deploy has the rules.

// ReadBasis returns a text that changes when a consumer is added, renamed, paused, reset or removed, or its routes change.
func ReadBasis(ctx context.Context, q store.Querier) (basis string, err error) {
	const query = `
		SELECT json_group_array(json_array(name, generation, paused, may_be_renamed, types, origins))
			|| (SELECT count(*) || ' ' || total(ended) FROM outlog_routes)
		FROM outlog_consumers`

	err = q.QueryRowContext(ctx, query).Scan(&basis)
	return basis, err
}

// NewConsumer is what Create stores.
type NewConsumer struct {
	Name  string
	Names []string // See Identity.All.
	Start int64

	// SkipsEarlierTimers keeps it from getting the timers that were set before Start.
	SkipsEarlierTimers bool
}

// Create stores a consumer without routes. The caller must then call StoreRoutes.
func Create(ctx context.Context, tx *store.Tx, c NewConsumer) error {
	query := `
		INSERT INTO outlog_consumers (name, names, position, start_position, timers_after, types, is_new, created_at, updated_at)
		VALUES (?1, ?2, ?3, ?3, iif(?4, ` + timers.LastIDThroughSQL("?3") + `, 0), '[]', 1, ?5, ?5)`

	_, err := tx.ExecContext(ctx, query, c.Name, jsonList(c.Names), c.Start, c.SkipsEarlierTimers, tx.Now().UnixMicro())
	return err
}

// StoreRoutes stores what a consumer takes. If applyTypes changes, the caller must then call parked.Queue.Settle
// for all its parked events.
func StoreRoutes(ctx context.Context, tx *store.Tx, name string, types []string, applyTypes string, origins []Origin) error {
	const query = `UPDATE outlog_consumers SET types = ?2, apply_types = ?3, origins = ?4 WHERE name = ?1`

	_, err := tx.ExecContext(ctx, query, name, jsonList(types), applyTypes, jsonList(origins))
	return err
}

// StoreResendable stores whether all routes of a consumer are Do routes, so that this is known before it runs.
func StoreResendable(ctx context.Context, tx *store.Tx, name string, isResendable bool) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_consumers SET resendable = ?2 WHERE name = ?1`, name, isResendable)
	return err
}

// MoveStart makes a consumer that has read no event begin after a position, whatever its Start says.
func MoveStart(ctx context.Context, tx *store.Tx, name string, position int64) error {
	const query = `UPDATE outlog_consumers SET position = ?2, start_position = ?2, is_new = 0 WHERE name = ?1`

	_, err := tx.ExecContext(ctx, query, name, position)
	return err
}

// BeginWait pauses a new consumer because it would repeat the events of others. Any pause or resume ends the wait.
func BeginWait(ctx context.Context, tx *store.Tx, name string, others []string) error {
	const query = `UPDATE outlog_consumers SET may_be_renamed = 1, waited_for = ?2 WHERE name = ?1`

	queue := parked.Queue{Consumer: name}
	pause := parked.Pause{By: parked.ByRelease, Reason: "it is new, and would repeat what another consumer has finished"}
	if _, err := queue.Pause(ctx, tx, pause); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, query, name, jsonList(others))
	return err
}

// AnyWaits reports whether BeginWait is in force for any consumer.
func AnyWaits(ctx context.Context, q store.Querier) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM outlog_consumers WHERE may_be_renamed`), new(int))
}

// CountWaiting counts the events up to a position that a consumer has neither finished nor given up as dead. One
// that waits has no such events. The runs at the own target of a schedule do not count, because they end with it.
func CountWaiting(ctx context.Context, q store.Querier, name string, through int64) (count int64, err error) {
	const isJob = `(SELECT ` + IsJobSQL + ` FROM outlog_consumers c WHERE name = ?1)`
	query := `
		SELECT (
				SELECT count(*) FROM outlog_parked k
				WHERE consumer = ?1 AND state IN ('running', 'retrying', 'blocked', 'delayed')
					AND NOT (` + isJob + ` AND ` + IsRunSQL("k") + `))
			+ count(*)
		FROM outlog_consumers c CROSS JOIN outbox o
		WHERE c.name = ?1 AND NOT c.may_be_renamed AND o.position > c.position AND o.position <= ?2
			AND ` + RoutesEvent("o", "c.types") + ` AND NOT (` + isJob + ` AND ` + IsRunSQL("o") + `)
			AND (o.position > c.ahead_through OR NOT ` + parked.IsFinishedOrParked + `)`

	err = q.QueryRowContext(ctx, query, name, through).Scan(&count)
	return count, err
}

// Unfinished is an event of the log that a consumer has yet to handle.
type Unfinished struct {
	Position int64
	IsDead   bool
}

// ListUnfinished returns the unfinished events of a consumer's routes, in log order. All events after replayAfter
// count as unread.
func ListUnfinished(ctx context.Context, q store.Querier, name string, replayAfter int64) ([]Unfinished, error) {
	query := `
		SELECT o.position, k.state = 'dead' FROM outlog_parked k CROSS JOIN outbox o ON o.position = k.position
		WHERE k.consumer = ?1 AND k.position <= ?2 AND ` + HasRouteSQL + `
		UNION ALL
		SELECT o.position, false FROM outlog_consumers c CROSS JOIN outbox o
		WHERE c.name = ?1 AND o.position > min(c.position, ?2) AND ` + HasRouteSQL + `
			AND (o.position > ?2 OR NOT ` + parked.IsFinishedOrParked + `)
		ORDER BY 1`

	return store.All(ctx, q, func(rows *sql.Rows, u *Unfinished) error { return rows.Scan(&u.Position, &u.IsDead) }, query, name, replayAfter)
}

func jsonList[T string | int64 | Origin](values []T) string {
	list, _ := json.Marshal(append([]T{}, values...)) // These types always encode.
	return string(list)
}
