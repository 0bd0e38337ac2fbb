package health

import (
	"context"
	"database/sql"
	"errors"
	"io/fs"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// ofDamage reports Database.Damaged.
func ofDamage(found error) []Reason {
	if found == nil {
		return nil
	}

	why := human.Printable(found.Error())
	if note, isNote := errors.AsType[*damage.Marker](found); !isNote || note.Confirmed {
		return []Reason{LogDamaged.Of(DatabaseStage, "it is damaged, so nothing is deleted: "+why, AdviceDamaged)}
	}
	return []Reason{LogSuspect.Of(DatabaseStage, "it may be damaged, so nothing is deleted until the whole file has passed a check: "+why,
		"a running service checks it within seconds, and otherwise `outlog recover` does; "+systemLog+" shows disk errors")}
}

// CheckFile checks a whole log file for damage at full speed, and then runs extraCheck. It opens the
// file again, so that cached pages cannot hide any damage.
//
// damageErr describes the damage, and is nil if there is none. err is set if the file could not be
// checked.
func Examine(ctx context.Context, database string, more store.Check) (found, err error) {
	err = examine(ctx, database, more)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if found := AsDamage(err); found != nil {
		return found, nil
	}
	return nil, err
}

func examine(ctx context.Context, database string, more store.Check) error {
	db, err := store.OpenReader(ctx, database)
	if err != nil {
		return err
	}
	defer db.Close()
	err = CheckPages(ctx, private.Reader(db), "1")
	if sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR { // a table needs a collation or function that this program lacks
		err = CheckPages(ctx, private.Reader(db), "outbox")
	}
	if err != nil {
		return err
	}
	if err := private.Reader(db).QueryRowContext(ctx, `SELECT log_id FROM outlog_meta`).Scan(new(string)); err != nil {
		return err
	}
	if err := private.Reader(db).QueryRowContext(ctx, `SELECT count(json(types)) FROM outlog_consumers`).Scan(new(int)); err != nil {
		return err
	}
	return inSnapshot(ctx, private.Reader(db).DB, more)
}

// AsDamage interprets an error from reading a file that is known to be a log. A damaged page can
// cause almost any error. So the result matches sqlcode.ErrDamaged, unless err is nil or has a known
// other cause. In those cases the result is nil.
func AsDamage(err error) error {
	_, ofSystem := errors.AsType[*fs.PathError](err)
	switch {
	case err == nil, ofSystem, errors.Is(err, platform.ErrOwned), errors.Is(err, store.ErrMissing), errors.Is(err, store.ErrNewer),
		errors.Is(err, store.ErrOlder), errors.Is(err, store.ErrReadOnlyFS), store.IsUnavailable(err):
		return nil
	case errors.Is(err, store.ErrForeign):
		return damage.Errorf("it cannot be read as a log any more")
	case errors.Is(err, sql.ErrNoRows):
		return damage.Errorf("a record that every log has is missing")
	}
	return damage.Errorf("%v", err)
}

// CheckPages runs SQLite's integrity check for one table, or for wholeFile.
func CheckPages(ctx context.Context, q store.Querier, of string) error {
	var result string
	if err := q.QueryRowContext(ctx, `PRAGMA main.integrity_check(`+of+`)`).Scan(&result); err != nil {
		return err
	}
	if result != "ok" {
		return damage.Errorf("%s", retry.FirstLine(strings.TrimPrefix(result, "*** in database main ***\n")))
	}
	return nil
}

func inSnapshot(ctx context.Context, db *sql.DB, check store.Check) error {
	snapshot, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer snapshot.Rollback()

	_, err = check.Run(ctx, snapshot)
	return err
}

// ScanForDamage checks all of outlog's tables in the background of a running node, and then runs
// extraCheck. It pauses between reads, so that it is busy for at most 5 % of the time. It stops at
// the first damage, with an error that satisfies sqlcode.IsDamaged.
func FindDamage(ctx context.Context, db *sql.DB, more store.Check) error {
	tables, err := store.All(ctx, db, func(rows *sql.Rows, name *string) error { return rows.Scan(name) }, `SELECT name FROM sqlite_schema
		WHERE type = 'table' AND (name GLOB 'outlog_*' OR name GLOB 'intake_*' OR name GLOB 'capture_*' OR name GLOB 'fleet_*') AND name NOT GLOB '*[^a-z_]*'`)
	if err != nil {
		return err
	}
	for _, table := range tables {
		if err := runThrottled(ctx, func() error { return CheckPages(ctx, db, table) }); err != nil {
			return err
		}
	}
	for after := (sql.Null[int64]{Valid: true}); after.Valid; {
		var unindexed int64 // instr makes SQLite read every page of a payload
		err := runThrottled(ctx, func() error {
			return db.QueryRowContext(ctx, `SELECT max(position), count(*) FILTER (WHERE NOT indexed_id), sum(instr(payload, x'ff00') + length(headers))
				FROM (SELECT position, payload, headers, EXISTS (SELECT 1 FROM outbox i WHERE i.event_id = o.event_id) AS indexed_id
					FROM outbox o WHERE position > ? ORDER BY position LIMIT 500)`, after.V).Scan(&after, &unindexed, new(any))
		})
		if err != nil {
			return err
		}
		if unindexed > 0 {
			return damage.Errorf("an event is missing from the index of ids")
		}
	}
	return inSnapshot(ctx, db, more)
}

// runThrottled runs a step, and then sleeps 19 times as long as the step took.
func runThrottled(ctx context.Context, step func() error) error {
	began := time.Now()
	if err := step(); err != nil {
		return err
	}
	retry.Sleep(ctx, 19*time.Since(began))
	return ctx.Err()
}
