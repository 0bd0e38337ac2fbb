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

// This file has an operator's actions. Each is stored, and the service carries it out.

// Errors of the actions.
var (
	ErrUnknown         = errors.New("no such captured table")
	ErrNothingToAccept = errors.New("no deletions are waiting")
	ErrMore            = errors.New("more rows are gone than were shown")
)

// Find returns a captured table by its name, or else by the name of its events.
func Find(ctx context.Context, q store.Querier, name string) (Table, error) {
	r, err := findRecord(ctx, q, name)
	return r.Table, err
}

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
	return Record{}, fmt.Errorf("%w: %s; `outlog capture list` shows them", ErrUnknown, name)
}

// MassDeletionRows is the least number of deletions that can need an operator's consent.
const MassDeletionRows = 100

// All is the number to pass to Accept to allow every deletion that waits.
const All = math.MaxInt64

// Accept allows the deletions that a scan waits with, unless they are far more than the operator
// was shown. It returns how many.
func Accept(ctx context.Context, db *store.DB, table string, shown int64, reason string) (accepted int64, err error) {
	err = withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
		accepted = min(r.Deletions, shown)
		switch {
		case accepted <= 0:
			return fmt.Errorf("%w in table %s", ErrNothingToAccept, r.Name)
		case r.Deletions-accepted >= MassDeletionRows:
			return ErrMore
		}
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET accepted = ? WHERE id = ?`, accepted, r.ID)
		return errors.Join(err, recordAction(ctx, tx, r, "resumed", "accepted the deletion of "+human.Count(accepted, "row", "rows"), reason))
	})
	return accepted, err
}

// Resend asks for a snapshot event for each row, after the table's next complete scan.
func Resend(ctx context.Context, db *store.DB, table, reason string) error {
	return withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
		if !r.Listed {
			return fmt.Errorf("table %s is no longer listed under capture; list it again and restart first", r.Name)
		}
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = '' WHERE id = ?`, r.ID)
		return errors.Join(err, recordAction(ctx, tx, r, "resent", "asked for a snapshot", reason))
	})
}

// Remove deletes the copy of a table, in short transactions, and erases its remains. No service may be
// scanning it. If Remove is interrupted, the rest of the copy counts as an unfinished first scan.
func Remove(ctx context.Context, db *store.DB, table string) error {
	for more := true; more; {
		err := withRecord(ctx, db, table, func(tx *store.Tx, r Record) error {
			n, entries, err := deleteBatch(ctx, tx, r.ID)
			if err != nil {
				return err
			}
			more = n+entries > 0
			if more {
				_, err = tx.ExecContext(ctx, `UPDATE capture_tables SET row_count = row_count - ?2, first_scan = NULL WHERE id = ?1`, r.ID, n)
			} else {
				_, err = tx.ExecContext(ctx, `DELETE FROM capture_tables WHERE id = ?`, r.ID)
				err = errors.Join(err, recordAction(ctx, tx, r, "removed", "deleted the copy", ""))
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return retention.Erase(ctx, db)
}

// HasIDTable reports whether the log has the table capture_ids. One that an older version has left has an index instead.
func HasIDTable(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasTable(ctx, q, "capture_ids")
}

// deleteBatch deletes some rows of a copy, or once they are gone, some of its entries in capture_ids.
func deleteBatch(ctx context.Context, tx *store.Tx, source int64) (rows, entries int64, err error) {
	deleteFrom := func(table, key string) (int64, error) {
		return store.Affected(tx.ExecContext(ctx, `DELETE FROM `+table+` WHERE source = ?1 AND (`+key+`) IN (SELECT `+key+` FROM `+table+` WHERE source = ?1 LIMIT 5000)`, source))
	}
	hasIDs, err := HasIDTable(ctx, tx)
	if err != nil {
		return 0, 0, err
	}
	if !hasIDs {
		rows, err = deleteFrom("capture_rows", "id")
		return rows, 0, err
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

// withRecord runs an action on a table's record in one transaction.
func withRecord(ctx context.Context, db *store.DB, table string, do func(*store.Tx, Record) error) error {
	return db.Update(ctx, func(tx *store.Tx) error {
		r, err := findRecord(ctx, tx, table)
		if err != nil {
			return err
		}
		return do(tx, r)
	})
}

// recordAction adds an action to the history.
func recordAction(ctx context.Context, tx *store.Tx, r Record, outcome, action, reason string) error {
	text := "captured table " + r.Name + ": " + action
	if reason != "" {
		text += ": " + reason
	}
	_, err := parked.Queue{}.NoteAction(ctx, tx, outcome, text, 0)
	return err
}
