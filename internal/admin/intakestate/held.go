// Package intakestate has what operators and targets read of the intake's tables, and the actions on held rows. It is
// apart from the intake, because a Go program shares the commands and the console with `outlog run`, but imports no rows.
package intakestate

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// ErrNoReason is returned for a discard without a reason, or with one that is too long.
var ErrNoReason = errors.New("a discard needs a reason of at most 1000 characters")

// HeldRow is a row that is not imported, because it or an earlier row of its aggregate is invalid.
type HeldRow struct {
	EventID       string    `json:"event_id"`
	Source        string    `json:"source"`
	Number        int64     `json:"number"` // The row's number in its source.
	AggregateType string    `json:"aggregate_type"`
	AggregateID   string    `json:"aggregate_id"`
	Type          string    `json:"type"`
	State         string    `json:"state"` // dead, blocked, retrying or discarded
	Reason        string    `json:"reason"`
	HeldAt        time.Time `json:"held_at"`
	Waiting       int64     `json:"waiting"` // How many later rows of its aggregate it blocks.
	Payload       string    `json:"-"`       // The first KiB. It may be private, so lists leave it out.
}

// ListHeld returns up to limit dead or retrying rows, in the order in which they were read. A limit
// of 0 returns all of them.
func ListHeld(ctx context.Context, db *store.Engine, limit int) ([]HeldRow, error) {
	if limit <= 0 {
		limit = -1 // For SQLite, this means no limit.
	}
	return readHeld(ctx, db, `state IN ('dead', 'retrying') ORDER BY id LIMIT ?`, limit)
}

// FindHeld returns the first held row that matches id. That may be an event id, the application's
// own event_id, or an aggregate id, alone or as TYPE/ID.
func FindHeld(ctx context.Context, db *store.Engine, id string) (h HeldRow, found bool, err error) {
	const where = `state <> 'discarded'
		AND (event_id = upper(?1) OR ?1 IN (nullif(key, ''), aggregate_id, aggregate_type || '/' || aggregate_id))
		ORDER BY id
		LIMIT 1`

	list, err := readHeld(ctx, db, where, id)
	if err != nil {
		return HeldRow{}, false, err
	}
	if len(list) == 0 {
		return HeldRow{}, false, nil
	}
	return list[0], true, nil
}

// readHeld returns the held rows that meet an SQL condition with one argument. For each, it counts
// the later rows of its aggregate that are blocked.
func readHeld(ctx context.Context, db *store.Engine, where string, arg any) ([]HeldRow, error) {
	// The redundant test for 'discarded' lets SQLite use the partial index intake_held_aggregate.
	const query = `
		SELECT event_id, source, number, aggregate_type, aggregate_id, type, state, reason, held_at, row,
			(SELECT count(*)
			FROM intake_held b
			WHERE b.aggregate_type = h.aggregate_type AND b.aggregate_id = h.aggregate_id AND b.state <> 'discarded'
				AND b.state = 'blocked' AND b.source = h.source AND b.id > h.id)
		FROM intake_held h
		WHERE `

	list, err := store.All(ctx, db.Reader(), scanHeld, query+where, arg)
	if err != nil {
		return nil, fmt.Errorf("list held rows: %w", err)
	}
	return list, nil
}

// scanHeld scans a result of readHeld. It takes the start of the payload from the copy of the row
// that the log keeps as JSON.
func scanHeld(rows *sql.Rows, held *HeldRow) error {
	var heldAt int64
	var copyJSON sql.RawBytes
	err := rows.Scan(&held.EventID, &held.Source, &held.Number, &held.AggregateType, &held.AggregateID, &held.Type,
		&held.State, &held.Reason, &heldAt, &copyJSON, &held.Waiting)
	if err != nil {
		return err
	}
	held.HeldAt = time.UnixMicro(heldAt).UTC()

	var row struct{ Event struct{ Payload []byte } }
	if json.Unmarshal(copyJSON, &row) == nil { // A discarded row has no copy.
		held.Payload = strings.ToValidUTF8(string(PayloadPreview(row.Event.Payload)), "\uFFFD")
	}
	return nil
}

// HeldCount counts the held rows of a source, without those that are only blocked.
type HeldCount struct {
	Dead     int64
	Retrying int64
	Since    time.Time // When the oldest of the rows was read.
}

// CountHeld returns a count for each source that has held rows, by its path.
func CountHeld(ctx context.Context, db *store.Engine) (map[string]HeldCount, error) {
	const query = `
		SELECT source, sum(state = 'dead'), sum(state = 'retrying'), min(held_at)
		FROM intake_held
		WHERE state IN ('dead', 'retrying')
		GROUP BY source`

	counts := map[string]HeldCount{}
	_, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, count *HeldCount) error {
		var source string
		var heldAt int64
		err := rows.Scan(&source, &count.Dead, &count.Retrying, &heldAt)
		count.Since = time.UnixMicro(heldAt).UTC()
		counts[source] = *count
		return err
	}, query)
	return counts, err
}

// RedriveRows asks the running intake to read invalid rows again. It ignores ids that no invalid row has.
func RedriveRows(ctx context.Context, db *store.Engine, ids []string, reason string) (int64, error) {
	const update = `UPDATE intake_held SET state = 'retrying' WHERE state = 'dead'`
	return applyOperatorAction(ctx, db, ids, parked.VerbRedriven, reason, update)
}

// DiscardRows gives up invalid rows for good. It ignores ids that no invalid row has.
func DiscardRows(ctx context.Context, db *store.Engine, ids []string, reason string) (int64, error) {
	reason = strings.TrimSpace(reason)
	if reason == "" || parked.IsReasonTooLong(reason) {
		return 0, ErrNoReason
	}

	// applyOperatorAction limits the update to ids, and binds the reason as ?2.
	const update = `UPDATE intake_held SET state = 'discarded', reason = ?2 WHERE state IN ('dead', 'retrying')`
	return applyOperatorAction(ctx, db, ids, parked.VerbDiscarded, reason, update)
}

// applyOperatorAction runs update on the held rows with the given event ids, and adds one entry to
// the history of actions. update must end in a WHERE clause, and may use the reason as ?2.
func applyOperatorAction(
	ctx context.Context, db *store.Engine, ids []string, verb parked.Verb, reason, update string,
) (count int64, err error) {
	idsJSON, err := json.Marshal(ids)
	if err != nil {
		return 0, err
	}
	if len(ids) == 0 {
		return 0, nil
	}

	query := update + ` AND event_id IN (SELECT value FROM json_each(?1))`
	err = db.Update(ctx, func(tx *store.Tx) error {
		count, err = store.Affected(tx.ExecContext(ctx, query, string(idsJSON), reason))
		if err != nil {
			return err
		}
		if count > 0 {
			_, err = parked.Queue{Consumer: parked.InvalidRows}.RecordAction(ctx, tx, parked.Action{Verb: verb, Reason: reason, Events: count})
		}
		return err
	})
	return count, err
}

// previewBytes is how much of an invalid row's payload operators can always see.
const previewBytes = 1024

// PayloadPreview returns the part of a payload that operators can always see.
func PayloadPreview(payload []byte) []byte { return payload[:min(len(payload), previewBytes)] }
