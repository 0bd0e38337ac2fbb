package capturestate

import (
	"context"
	"errors"
	"fmt"
	"math"

	"outlog/internal/base/human"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/retention"
	"outlog/store"
)

// This file has an operator's actions. Accept and Resend only store a request, which the running
// service carries out.

// Errors of the actions.
var (
	ErrUnknownTable    = errors.New("no such captured table")
	ErrNothingToAccept = errors.New("no deletions are waiting")
	ErrMoreDeletions   = errors.New("more rows are gone than were shown")
)

// Find returns a captured table by its name, or else by the name of its events.
func Find(ctx context.Context, q store.Querier, name string) (Table, error) {
	r, err := findRecord(ctx, q, name)
	return r.Table, err
}

// findRecord returns a captured table's record by the table's name, or else by the name of its
// events (the setting `as`).
func findRecord(ctx context.Context, q store.Querier, name string) (Record, error) {
	all, err := RecordsIfAny(ctx, q)
	if err != nil {
		return Record{}, err
	}

	if r := RecordOf(all, name); r.ID != 0 {
		return r, nil
	}
	for _, r := range all {
		if r.As == name {
			return r, nil
		}
	}
	return Record{}, fmt.Errorf("%w: %s; `outlog capture list` shows them", ErrUnknownTable, name)
}

// MassDeletionRows is the number of deletions from which the loss of most of a table's rows is held
// for an operator.
const MassDeletionRows = 100

// AllDeletions can be passed to Accept to allow all held deletions.
const AllDeletions = math.MaxInt64

// Accept confirms a mass deletion that capture has held back, so that the next scan sends its
// events. shown is the number of deletions that the operator has seen, and the result is how many
// are accepted. If at least MassDeletionRows more are waiting by now, it returns ErrMoreDeletions.
func Accept(ctx context.Context, db *store.Engine, table string, shown int64, reason string) (accepted int64, err error) {
	err = withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
		accepted = min(r.HeldDeletions, shown)
		switch {
		case accepted <= 0:
			return fmt.Errorf("%w in table %s", ErrNothingToAccept, r.Name)
		case r.HeldDeletions-accepted >= MassDeletionRows:
			return ErrMoreDeletions
		}

		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET accepted = ? WHERE id = ?`, accepted, r.ID)
		if err != nil {
			return err
		}
		action := "accepted the deletion of " + human.Count(accepted, "row", "rows")
		return recordAction(ctx, tx, r, parked.VerbAccepted, action, reason)
	})
	return accepted, err
}

// Resend requests a snapshot event for each row, to be sent after the table's next complete scan.
func Resend(ctx context.Context, db *store.Engine, table, reason string) error {
	return withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
		if !r.Listed {
			return fmt.Errorf("table %s is no longer listed under capture; list it again and restart first", r.Name)
		}

		// resend_after is the snapshot's cursor, and '' comes before every id.
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = '' WHERE id = ?`, r.ID)
		if err != nil {
			return err
		}
		return recordAction(ctx, tx, r, parked.VerbSnapshot, "asked for a snapshot", reason)
	})
}

// Remove deletes the copy of a table in short transactions, and then erases the deleted bytes from
// the file. The table must not be in use by a service. If Remove is interrupted, the rest of the
// copy counts as an unfinished first scan.
func Remove(ctx context.Context, db *store.Engine, table string) error {
	for more := true; more; {
		err := withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
			rows, entries, err := deleteBatch(ctx, tx, r.ID)
			if err != nil {
				return err
			}

			more = rows+entries > 0
			if more {
				_, err = tx.ExecContext(ctx,
					`UPDATE capture_tables SET row_count = row_count - ?2, first_scan = NULL WHERE id = ?1`, r.ID, rows)
				return err
			}

			if _, err := tx.ExecContext(ctx, `DELETE FROM capture_tables WHERE id = ?`, r.ID); err != nil {
				return err
			}
			return recordAction(ctx, tx, r, parked.VerbRemoved, "deleted the copy", "")
		})
		if err != nil {
			return err
		}
	}
	return retention.Erase(ctx, db)
}

// deleteBatch deletes up to 5,000 rows from the copy of a table. Once no rows are left, it deletes
// entries of the copy's index, capture_ids, instead. It returns both counts.
func deleteBatch(ctx context.Context, tx *store.Tx, tableID int64) (rows, entries int64, err error) {
	deleteFrom := func(table, key string) (int64, error) {
		return store.Affected(tx.ExecContext(ctx, `
			DELETE FROM `+table+`
			WHERE source = ?1 AND (`+key+`) IN (SELECT `+key+` FROM `+table+` WHERE source = ?1 LIMIT 5000)`,
			tableID))
	}

	rows, err = deleteFrom("capture_rows", "position, id")
	if err != nil {
		return rows, entries, err
	}
	if rows == 0 {
		entries, err = deleteFrom("capture_ids", "id")
	}
	return rows, entries, err
}

// withRecord reads a table's record and passes it to do, in one write transaction.
func withRecord(ctx context.Context, db *store.Engine, table string, do func(*store.Tx, Record) error) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		r, err := findRecord(ctx, tx, table)
		if err != nil {
			return err
		}
		return do(tx, r)
	})
}

// recordAction adds an entry to the history of operator actions.
func recordAction(ctx context.Context, tx *store.Tx, r Record, verb parked.Verb, action, reason string) error {
	text := "captured table " + r.Name + ": " + action
	if reason != "" {
		text += ": " + reason
	}
	_, err := parked.Queue{}.RecordAction(ctx, tx, parked.Action{Verb: verb, Reason: text})
	return err
}
