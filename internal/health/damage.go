package health

import (
	"context"
	"database/sql"
	"errors"
	"io/fs"
	"strings"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/integrity"
	"outlog/internal/base/logrow"
	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// damageReasons returns the reason for a confirmed or suspected damage, or nil if damageErr is nil.
func damageReasons(damageErr error) []Reason {
	if damageErr == nil {
		return nil
	}

	description := human.Printable(damageErr.Error())
	// A damage marker may record a mere suspicion. Any other error is proof.
	marker, isMarker := errors.AsType[*damage.Marker](damageErr)
	isConfirmed := !isMarker || marker.Confirmed
	if isConfirmed {
		detail := "it is damaged, so nothing is deleted: " + description
		return []Reason{LogDamaged.Reason(DatabaseStage, detail, AdviceDamaged)}
	}

	detail := "it may be damaged, so nothing is deleted until the whole file has passed a check: " + description
	advice := "a running service checks it within seconds, and otherwise `outlog recover` does; " +
		systemLogTool + " shows disk errors"
	return []Reason{LogSuspect.Reason(DatabaseStage, detail, advice)}
}

// CheckFile checks a whole log file for damage at full speed, and then runs extraChecks. It opens
// the file again, so that cached pages cannot hide any damage.
//
// damageErr describes the damage, and is nil if there is none. err is set if the file could not be
// checked.
func CheckFile(ctx context.Context, dbPath string, extraChecks ...store.Check) (damageErr, err error) {
	err = runFileChecks(ctx, dbPath, extraChecks...)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if damageErr := AsDamage(err); damageErr != nil {
		return damageErr, nil
	}
	return nil, err
}

// runFileChecks opens a log file, and runs SQLite's integrity check, two checks of outlog's own
// records, and extraChecks. It returns the first error, which may or may not mean damage.
func runFileChecks(ctx context.Context, dbPath string, extraChecks ...store.Check) error {
	db, err := store.OpenAnyVersion(ctx, dbPath)
	if err != nil {
		return err
	}
	defer db.Close()
	reader := db.Reader()

	_, err = integrity.Check(ctx, reader)
	if integrity.IsDamage(err) {
		return damage.Errorf("%v", err)
	}
	if err != nil {
		return err
	}

	// The log's own row must exist, and each consumer's types must be valid JSON.
	if _, err := logrow.Read(ctx, reader); err != nil {
		return err
	}
	if err := consumerstate.CheckTypes(ctx, reader); err != nil {
		return err
	}

	return runInSnapshot(ctx, reader.DB, extraChecks...)
}

// AsDamage converts an error from reading a log into one that matches sqlcode.ErrDamaged, because a
// damaged page can cause almost any error. It returns nil if err is nil, or has a known other
// cause, such as a missing file.
func AsDamage(err error) error {
	switch {
	case err == nil, isUnrelatedToDamage(err):
		return nil
	case errors.Is(err, store.ErrForeign):
		return damage.Errorf("it cannot be read as a log any more")
	case errors.Is(err, sql.ErrNoRows):
		return damage.Errorf("a record that every log has is missing")
	}
	return damage.Errorf("%v", err)
}

func isUnrelatedToDamage(err error) bool {
	_, isPathError := errors.AsType[*fs.PathError](err)
	return isPathError ||
		errors.Is(err, platform.ErrOwned) ||
		errors.Is(err, store.ErrMissing) ||
		errors.Is(err, store.ErrNewer) ||
		errors.Is(err, store.ErrOlder) ||
		errors.Is(err, store.ErrReadOnlyFS) ||
		store.IsUnavailable(err)
}

// CheckPages runs SQLite's integrity check for one table.
func CheckPages(ctx context.Context, q store.Querier, table string) error {
	var result string
	if err := q.QueryRowContext(ctx, `PRAGMA main.integrity_check(`+table+`)`).Scan(&result); err != nil {
		return err
	}
	if result != "ok" {
		return damage.Errorf("%s", retry.FirstLine(strings.TrimPrefix(result, "*** in database main ***\n")))
	}
	return nil
}

func runInSnapshot(ctx context.Context, db *sql.DB, checks ...store.Check) error {
	snapshot, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer snapshot.Rollback()

	for _, check := range checks {
		if _, err := check.Run(ctx, snapshot); err != nil {
			return err
		}
	}
	return nil
}

// ScanForDamage checks all of outlog's tables in the background of a running node, and then runs
// extraChecks. It pauses between reads, so that it is busy for at most 5 % of the time. It stops at
// the first damage, with an error that satisfies sqlcode.IsDamaged.
func ScanForDamage(ctx context.Context, db *sql.DB, extraChecks ...store.Check) error {
	// The last condition excludes names that would need quoting.
	const selectTables = `
		SELECT name
		FROM sqlite_schema
		WHERE type = 'table'
			AND (name GLOB 'outlog_*' OR name GLOB 'intake_*' OR name GLOB 'capture_*' OR name GLOB 'fleet_*')
			AND name NOT GLOB '*[^a-z_]*'`

	scanName := func(rows *sql.Rows, name *string) error { return rows.Scan(name) }
	tables, err := store.All(ctx, db, scanName, selectTables)
	if err != nil {
		return err
	}
	for _, table := range tables {
		if err := runThrottled(ctx, func() error { return CheckPages(ctx, db, table) }); err != nil {
			return err
		}
	}

	if err := scanEvents(ctx, db); err != nil {
		return err
	}
	return runInSnapshot(ctx, db, extraChecks...)
}

// scanEvents reads every event, and checks that the index of ids has it. It reads 500 events at a
// time. A single integrity check could take hours, and the write-ahead log would grow all that
// time.
func scanEvents(ctx context.Context, db *sql.DB) error {
	// The third column is not used. It makes SQLite read every page of the payloads and headers.
	const query = `
		SELECT max(position), count(*) FILTER (WHERE NOT indexed_id), sum(instr(payload, x'ff00') + length(headers))
		FROM (
			SELECT position, payload, headers,
				EXISTS (SELECT 1 FROM outbox i WHERE i.event_id = o.event_id) AS indexed_id
			FROM outbox o
			WHERE position > ?
			ORDER BY position
			LIMIT 500)`

	var cursor int64
	for {
		var lastPosition sql.Null[int64]
		var missingFromIndex int64
		err := runThrottled(ctx, func() error {
			return db.QueryRowContext(ctx, query, cursor).Scan(&lastPosition, &missingFromIndex, new(any))
		})
		if err != nil {
			return err
		}

		if missingFromIndex > 0 {
			return damage.Errorf("an event is missing from the index of ids")
		}
		if !lastPosition.Valid {
			return nil
		}
		cursor = lastPosition.V
	}
}

// runThrottled runs a step, and then sleeps 19 times as long as the step took.
func runThrottled(ctx context.Context, step func() error) error {
	start := time.Now()
	if err := step(); err != nil {
		return err
	}
	retry.Sleep(ctx, 19*time.Since(start))
	return ctx.Err()
}
