package capture

import (
	"context"
	"database/sql"
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/source/appfile"
	"outlog/internal/source/captured"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// table is a captured table while the service runs.
type table struct {
	source
	copy   tableCopy
	logger *slog.Logger
	redact func(string) string

	due      bool      // the file has changed since the last scan began
	retryAt  time.Time // when to scan again without a change; zero: never
	missedAt time.Time // when this process first found the table missing
	restored bool      // the log is a backup, and the first scan has not said so yet
	warned   bool      // of entries of Renamed that are ignored

	status  atomic.Pointer[Status]
	saved   Status // what capture_tables has of the status
	savedAt time.Time
}

// How long to wait after a failed scan, unless the file changes.
const (
	retrySoon  = time.Second
	retryLater = 10 * time.Second
)

// scan compares the table with its copy once.
func (t *table) scan(ctx context.Context, r captured.Record) error {
	began := time.Now()
	if err := t.read(ctx, nil); err != nil {
		return err
	}
	s := &scan{source: &t.source, copy: &t.copy, shape: t.shape, plan: t.shape.plan(r.Layouts, t.Renamed)}
	var err error
	if s.record, err = t.begin(ctx, r); err != nil {
		return err
	}
	if err := t.copy.use(ctx, r.Layouts, s.plan); err != nil {
		return err
	}
	if s.plan.ignored != nil && !t.warned {
		t.warned = true
		t.logger.Warn("entries of renamed are ignored, because the old column was not captured or the table lacks the new one", "entries", s.plan.ignored)
	}
	err = s.run(ctx)
	if _, settling := errors.AsType[settlingError](err); !settling {
		t.schema.scanned(t.limits.settle)
	}
	if err == nil && (r.FirstScan != done || r.Accepted+r.Deletions > 0 || r.Schema.Int64 != t.schema.version) {
		err = t.copy.set(ctx, `first_scan = 'done', held = 0, accepted = 0, schema_version = ?2`, t.schema.version)
	}
	if held, ok := errors.AsType[heldError](err); ok && (held.gone != r.Deletions || r.Accepted > 0) {
		// An operator may have accepted during the scan.
		if err := t.copy.set(ctx, `held = ?2, accepted = iif(accepted = ?3, 0, accepted)`, held.gone, r.Accepted); err != nil {
			return err
		}
	}
	if err != nil {
		return err
	}
	t.update(func(status *Status) {
		status.ScannedAt, status.Took, status.Scans = time.Now(), time.Since(began), status.Scans+1
		status.Skipped, status.SkippedID = s.skipped, s.skippedID
		if status.NewColumns = nil; t.All {
			status.NewColumns = s.shape.others
		}
	})
	return nil
}

// begin stores what only the first scan decides, and says which changes are unknown.
func (t *table) begin(ctx context.Context, r captured.Record) (captured.Record, error) {
	logFile := platform.FileID(t.copy.db.Path())
	renamed := len(t.Renamed) > 0 && !slices.Equal(r.AllColumns, t.shape.Columns)
	pins, first := t.All && (r.AllColumns == nil || renamed), r.FirstScan == ""
	if !pins && !first && !t.restored && r.LogFile == logFile {
		return r, nil
	}
	if pins {
		r.AllColumns = t.shape.Columns
	}
	if first {
		r.FirstScan, r.Since = t.firstScan(), new(t.copy.db.Now())
	}
	err := t.copy.set(ctx, `log_file = ?2, all_columns = ?3, first_scan = ?4, begun_at = ?5`,
		logFile, sql.NullString{String: jsonList(r.AllColumns), Valid: r.AllColumns != nil}, r.FirstScan, r.Since.UnixMicro())
	if err != nil {
		return r, err
	}
	if pins {
		t.wanted = r.AllColumns
		if secret := t.shape.secrets(t.Table); len(secret) > 0 {
			t.logger.Warn("captured columns may hold secrets", "columns", secret)
		}
	}
	switch {
	case first && r.FirstScan != created:
		t.noteGap(NewCopy)
	case !first && (t.restored || r.LogFile != logFile):
		t.noteGap(RestoredCopy)
	}
	t.restored = false
	return r, nil
}

// firstScan decides what the rows of the first scan become. A table that the application made
// while outlog was waiting for it has only new rows.
func (t *table) firstScan() string {
	switch {
	case t.Existing == Send:
		return snapshot
	case !t.missedAt.IsZero() && t.modified.After(t.missedAt.Add(-time.Second)): // file times are coarse
		return created
	}
	return Skip
}

// retryAfter schedules the next scan after one has ended with err.
func (t *table) retryAfter(err error) {
	settling, isSettling := errors.AsType[settlingError](err)
	_, isHeld := errors.AsType[heldError](err)
	t.due, t.retryAt = false, time.Time{}
	switch {
	case err == nil, isHeld:
	case isSettling:
		t.retryAt = time.Now().Add(settling.wait)
	case errors.Is(err, intake.ErrAbsent):
		if t.missedAt.IsZero() {
			t.missedAt = time.Now()
		}
		if !t.schema.known { // there is no file; the application will begin with its migrations
			t.schema = schemaWatch{known: true, version: -1}
		}
	case errors.Is(err, appfile.ErrTable):
	case errors.Is(err, intake.ErrBusy), errors.Is(err, store.ErrUnavailable):
		t.retryAt = time.Now().Add(retrySoon)
	default:
		t.retryAt = time.Now().Add(retryLater)
	}
}

// resend sends the next part of a snapshot from the copy, and reports whether more follows. Its
// cursor commits with its events, so it continues after a crash.
func (t *table) resend(ctx context.Context) (more bool, err error) {
	err = t.copy.update(ctx, func(tx *store.Tx) error {
		rows, err := list(ctx, tx, selectCopied+`id > (SELECT resend_after FROM capture_tables WHERE id = ?1) ORDER BY id`, t.copy.source)
		var events []outbox.Event
		var cursor sql.NullString
		for i := 0; i < len(rows) && err == nil; i++ {
			var row state
			if row, err = t.copy.stateOf(rows[i]); err == nil {
				events = append(events, t.event(snapshot, rows[i].id, state{}, row, nil, nil))
			}
			cursor = sql.NullString{String: rows[i].id, Valid: true}
		}
		if more = cursor.Valid; err == nil {
			_, err = t.copy.log.Append(ctx, tx, events...)
		}
		if err == nil {
			_, err = tx.ExecContext(ctx, `UPDATE capture_tables SET resend_after = ? WHERE id = ?`, cursor, t.copy.source)
		}
		return err
	})
	if err == nil && !more {
		t.update(func(s *Status) { s.Gap = "" })
	}
	return more, err
}
