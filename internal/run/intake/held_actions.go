package intake

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"outlog/internal/admin/intakestate"
	"outlog/store"
)

// Progress shows whether the rows of a source become events, or are all being held.
type Progress struct {
	Imported        int64 // The rows that have become events.
	HeldSinceImport int64 // The rows that were held since the last import of an event.
}

// ReadProgress returns, by path, how many rows of each active source have become events, and how
// many were held since the last of those. It leaves out sources with neither. The log must be
// migrated.
func ReadProgress(ctx context.Context, db *store.Engine) (map[string]Progress, error) {
	const query = `
		SELECT name AS path, done AS imported, stuck AS held_since_import
		FROM intake_sources
		WHERE listed AND done + stuck > 0`

	byPath := map[string]Progress{}
	_, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, p *Progress) error {
		var source string
		err := rows.Scan(&source, &p.Imported, &p.HeldSinceImport)
		byPath[source] = *p
		return err
	}, query)
	return byPath, err
}

// Redrive asks the running intake to retry an invalid row, or all invalid rows if eventID is "".
// The intake reads the row again, because the application may have corrected it. Redrive returns
// the number of rows, and ErrNotHeld for an unknown id.
func Redrive(ctx context.Context, db *store.Engine, eventID string) (int64, error) {
	return applyToOneOrAll(ctx, db, eventID, func(ids []string) (int64, error) {
		return intakestate.RedriveRows(ctx, db, ids, "")
	})
}

// Discard permanently gives up an invalid row, or all invalid rows if eventID is "". The row never
// becomes an event, and the running intake imports the later rows of its aggregate. Discard returns
// the number of rows, ErrNoReason for an invalid reason, and ErrNotHeld for an unknown id.
func Discard(ctx context.Context, db *store.Engine, eventID, reason string) (int64, error) {
	return applyToOneOrAll(ctx, db, eventID, func(ids []string) (int64, error) {
		return intakestate.DiscardRows(ctx, db, ids, reason)
	})
}

// applyToOneOrAll calls do with one id, or with those of all invalid rows if eventID is "".
func applyToOneOrAll(
	ctx context.Context, db *store.Engine, eventID string, do func(ids []string) (int64, error),
) (count int64, err error) {
	ids := []string{strings.ToUpper(eventID)}
	if eventID == "" {
		ids, err = store.All(ctx, db.Reader(), scanString, `SELECT event_id FROM intake_held WHERE state = 'dead'`)
		if err != nil {
			return 0, err
		}
	}

	count, err = do(ids)
	if err != nil {
		return count, err
	}
	if count == 0 && eventID != "" {
		return count, fmt.Errorf("%w: %s", ErrNotHeld, eventID)
	}
	return count, nil
}

func scanString(rows *sql.Rows, text *string) error { return rows.Scan(text) }
