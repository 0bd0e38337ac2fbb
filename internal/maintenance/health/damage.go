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

// Examine opens a log afresh, so that no cached page hides anything. It checks the whole file at full speed, and
// makes one more check. found is nil if the file is sound. err says that it could not be examined.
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

// AsDamage returns an error that matches sqlcode.ErrDamaged, for an error of reading a file that is known to be
// a log. A damaged page can cause any error, so it returns nil only for those that have another cause.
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

// CheckPages runs SQLite's check for a table, or with "1" for the whole file.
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

// FindDamage reads all of outlog's tables, and makes one more check. The error for the first damage that it finds
// matches sqlcode.IsDamaged. It takes a twentieth of the time at most. Each table is one read, except the log: a
// read that takes hours would make the write-ahead log grow for so long.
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

// runThrottled runs a step, and then rests 19 times as long.
func runThrottled(ctx context.Context, step func() error) error {
	began := time.Now()
	if err := step(); err != nil {
		return err
	}
	retry.Sleep(ctx, 19*time.Since(began))
	return ctx.Err()
}
