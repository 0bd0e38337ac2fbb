package store

import (
	"context"
	"database/sql"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strings"

	"github.com/pressly/goose/v3"
	"github.com/pressly/goose/v3/database"
	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/sqlcode"
)

// With foreign keys on, DROP TABLE first deletes the table's rows, and that cascades to other
// tables. A migration cannot turn foreign keys off, because SQLite ignores the pragma inside a
// transaction. So the migrator turns them off for a migration that may rebuild a table, and checks
// them before the commit. See https://sqlite.org/lang_altertable.html#otheralter.

var gooseDownPattern = regexp.MustCompile(`(?mi)^\s*--\s*\+goose\s+Down\b`)

// mayRebuild reports whether a migration drops a table, or asks for foreign keys to be off.
func mayRebuild(text string) bool {
	// The pattern takes longer than SQLite needs to run a large migration, so it runs only if it matters.
	return traitsOf(text).mayRebuildTable && traitsOf(gooseDownPattern.Split(text, 2)[0]).mayRebuildTable
}

// migrator runs the files of one migration set. It also wraps goose's version store, because goose
// calls Insert as the last step of a migration's transaction, when foreign keys must be checked.
type migrator struct {
	database.Store
	db       *sql.DB // It has a single connection, so pragmas apply to the migrations too.
	files    fs.FS
	provider *goose.Provider

	// isCore is true for the log's own set. No foreign key refers to the tables that it drops, so the application's
	// keys need not be checked.
	isCore bool

	// These fields describe the running migration. A database can have violations before the
	// migration if it was written with foreign keys off.
	foreignKeysOff bool
	orphansBefore  int64
	afterwards     string // See pendingMigration.
}

func newMigrator(db *sql.DB, set Migrations) (m *migrator, err error) {
	m = &migrator{db: db, isCore: set.Table == coreTable}
	if m.files, err = set.files(); err != nil {
		return nil, err
	}
	if m.Store, err = database.NewStore(database.DialectSQLite3, set.Table); err != nil {
		return nil, err
	}

	m.provider, err = goose.NewProvider(goose.DialectCustom, db, m.files,
		goose.WithStore(m), goose.WithDisableGlobalRegistry(true))
	return m, err
}

// run runs one file, which must be the next of its set.
func (m *migrator) run(ctx context.Context, file *goose.Source, afterwards string) error {
	text, err := fs.ReadFile(m.files, file.Path)
	if err != nil {
		return err
	}

	m.afterwards = afterwards
	m.foreignKeysOff = !m.isCore && mayRebuild(string(text))
	if _, err := m.db.ExecContext(ctx, fmt.Sprint("PRAGMA foreign_keys = ", !m.foreignKeysOff)); err != nil {
		return err
	}
	if m.foreignKeysOff {
		if m.orphansBefore, err = countOrphans(ctx, m.db); err != nil {
			return err
		}
	}

	if _, err := m.provider.UpTo(ctx, file.Version); err != nil {
		return fmt.Errorf("%s: %w", file.Path, err)
	}

	// BEGIN fails if the migration has left a transaction open.
	if _, err := m.db.ExecContext(ctx, "BEGIN; ROLLBACK"); err != nil {
		return fmt.Errorf("%s has BEGIN without COMMIT: %w", file.Path, err)
	}
	return nil
}

// ignoredFiles returns the names of the SQL files that goose does not recognise as migrations.
func (m *migrator) ignoredFiles() (names []string) {
	isMigration := map[string]bool{}
	for _, source := range m.provider.ListSources() {
		isMigration[source.Path] = true
	}

	entries, _ := fs.ReadDir(m.files, ".") // goose has just read this directory successfully.
	for _, entry := range entries {
		if strings.EqualFold(path.Ext(entry.Name()), ".sql") && !isMigration[entry.Name()] {
			names = append(names, entry.Name())
		}
	}
	return names
}

// Insert records that a migration has run, unless it has broken foreign keys.
func (m *migrator) Insert(ctx context.Context, tx database.DBTxConn, request database.InsertRequest) error {
	if m.foreignKeysOff {
		orphans, err := countOrphans(ctx, tx)
		if err != nil {
			return err
		}
		if orphans > m.orphansBefore {
			return fmt.Errorf("%w: PRAGMA foreign_key_check finds %d violations, and found %d before; "+
				"a migration that drops a table runs without ON DELETE actions, "+
				"so delete rows in a file of their own, and rebuild a table by creating the new one first",
				ErrForeignKey, orphans, m.orphansBefore)
		}
	}
	// goose also calls Insert when it creates its table, with the version 0.
	if m.afterwards != "" && request.Version > 0 {
		if _, err := tx.ExecContext(ctx, m.afterwards); err != nil {
			return err
		}
	}
	return m.Store.Insert(ctx, tx, request)
}

// countOrphans returns how many rows violate a foreign key. SQLite cannot check a table whose key
// refers to columns that are not unique. Such a table counts as one violation.
func countOrphans(ctx context.Context, q Querier) (total int64, err error) {
	tables, err := All(ctx, q, scanColumn[string], `
		SELECT DISTINCT t.name
		FROM sqlite_schema t, pragma_foreign_key_list(t.name)
		WHERE t.type = 'table'`)
	if err != nil {
		return 0, fmt.Errorf("list foreign keys: %w", err)
	}

	for _, table := range tables {
		var orphans int64
		err := q.QueryRowContext(ctx, `SELECT count(*) FROM pragma_foreign_key_check(?)`, table).Scan(&orphans)
		if sqlcode.Of(err) == sqlite3.SQLITE_ERROR {
			orphans = 1
		} else if err != nil {
			return 0, fmt.Errorf("check the foreign keys of %s: %w", table, err)
		}
		total += orphans
	}
	return total, nil
}

// warnOfMissingParentTables warns of foreign keys whose parent table no longer exists. SQLite
// reports no violation while the child table is empty. This is only a warning, because the
// application's next release may drop the child table too.
func warnOfMissingParentTables(ctx context.Context, q Querier, opts Options) error {
	brokenKeys, err := All(ctx, q, scanColumn[string], `
		SELECT DISTINCT t.name || ' refers to ' || k."table"
		FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
		WHERE t.type = 'table'
			AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = k."table" COLLATE NOCASE)`)
	if err != nil {
		return fmt.Errorf("list foreign keys: %w", err)
	}

	if len(brokenKeys) > 0 {
		opts.Logger.Warn("inserts will fail, because a foreign key refers to a table that is gone; "+
			"rebuild a table by creating the new one first, not by renaming the old one", "keys", brokenKeys)
	}
	return nil
}
