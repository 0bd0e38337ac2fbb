package store

import (
	"context"
	"database/sql"
	"os"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
)

const (
	// copyTimeLayout ends the name of a copy from before a migration.
	copyTimeLayout = "20060102T150405.000000"

	// keptCopies is how many of the newest copies stay.
	keptCopies = 2
)

// migrationCopy describes a database, or its copy from before a migration.
type migrationCopy struct {
	path string

	// Each version is the sum of those of some migration sets, so it rises with any of them.
	ownVersion, applicationVersion int64
	head                           int64 // the last position that was given out
}

// deleteOldCopies runs after a migration, whose copy is at newest. Copies have the data that retention has erased
// since, so only those stay that a rollback may need. The next migration repeats what fails.
func deleteOldCopies(ctx context.Context, db *sql.DB, opts Options, newest string) {
	present, err := describeCopy(ctx, db, opts)
	if err != nil {
		return
	}

	copies := readCopies(ctx, opts, newest)
	isKept := chooseKeptCopies(copies, present.ownVersion)
	for i, old := range copies {
		if isKept[i] {
			continue
		}
		if err := os.Remove(old.path); err != nil {
			opts.Logger.Warn("an old copy from before a migration could not be deleted", "error", err)
			continue
		}
		opts.Logger.Info("deleted an old copy from before a migration; the newest two stay, "+
			"and the one from before outlog's own last change of schema", "path", old.path)
	}
}

// chooseKeptCopies says for each copy whether it stays. The copies are ordered newest first.
func chooseKeptCopies(copies []migrationCopy, ownVersion int64) []bool {
	beforeOwnChange := slices.IndexFunc(copies, func(c migrationCopy) bool { return c.ownVersion < ownVersion })

	isKept := make([]bool, len(copies))
	for i := range copies {
		if i >= keptCopies && i != beforeOwnChange {
			continue
		}
		isKept[i] = true

		// A migration that has needed several starts has left a copy for each, and a rollback needs the first.
		first := i
		for first+1 < len(copies) && copies[first].mayContinue(copies[first+1]) {
			first++
		}
		isKept[first] = true
	}
	return isKept
}

// mayContinue reports whether c may be from a start that has continued the migration of an earlier copy.
func (c migrationCopy) mayContinue(earlier migrationCopy) bool {
	isRepeated := c.ownVersion == earlier.ownVersion && c.applicationVersion == earlier.applicationVersion
	wasInterrupted := c.ownVersion > earlier.ownVersion && c.head == earlier.head
	return isRepeated || wasInterrupted
}

// readCopies returns the readable copies that outlog has made, newest first. A user's file has another name.
func readCopies(ctx context.Context, opts Options, newest string) (copies []migrationCopy) {
	paths := slices.DeleteFunc(datadir.UpgradeCopies(opts.Path), func(path string) bool { return path == newest })
	paths = append(paths, newest) // The clock may have been set back.

	for _, path := range slices.Backward(paths) {
		_, err := time.Parse(copyTimeLayout, strings.TrimPrefix(path, datadir.UpgradeCopy.Of(opts.Path)))
		if err != nil {
			continue
		}
		if info, err := os.Lstat(path); err != nil || !info.Mode().IsRegular() {
			continue
		}

		db := openCopy(path)
		described, err := describeCopy(ctx, db, opts)
		_ = db.Close() // It was only read.
		if err != nil {
			continue
		}
		described.path = path
		copies = append(copies, described)
	}
	return copies
}

// openCopy opens a copy without creating a file next to it.
func openCopy(path string) *sql.DB {
	return sql.OpenDB(mustConnector(platform.FileURI(path) + "?mode=ro&immutable=1"))
}

func describeCopy(ctx context.Context, db *sql.DB, opts Options) (described migrationCopy, err error) {
	for _, set := range opts.migrationSets() {
		applied, err := appliedVersions(ctx, db, set.Table)
		if err != nil {
			return migrationCopy{}, err
		}

		if slices.Contains(ownMigrationTables, set.Table) {
			described.ownVersion += slices.Max(applied)
		} else {
			described.applicationVersion += slices.Max(applied)
		}
	}
	if described.ownVersion == 0 { // The application's file had no log yet.
		return described, nil
	}

	const selectHead = `SELECT coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'outbox'), 0)`
	err = db.QueryRowContext(ctx, selectHead).Scan(&described.head)
	return described, err
}
