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

// With foreign keys on, DROP TABLE first deletes the table's rows, and with them the rows that refer to
// them. A migration cannot prevent that, because SQLite ignores the pragma inside a transaction. So a
// migration that may rebuild a table follows https://sqlite.org/lang_altertable.html#otheralter: it runs
// with foreign keys off, and they are checked before its commit.

var (
	markDown   = regexp.MustCompile(`(?mi)^\s*--\s*\+goose\s+Down\b`)
	rebuilding = regexp.MustCompile(`(?i)\bdrop\s+table\b|\bpragma\s+foreign_keys\s*[=(]\s*(off|0|false|no)\b`)
)

// mayRebuild reports whether a migration drops a table, or asks for foreign keys to be off.
func mayRebuild(text string) bool {
	up := markDown.Split(text, 2)[0]
	return rebuilding.MatchString(quoted.ReplaceAllString(up, " "))
}

// migrator runs the files of one set. It is also goose's record of versions, because goose writes that
// record as the last step of a migration's transaction.
type migrator struct {
	database.Store
	db       *sql.DB // has one connection
	files    fs.FS
	provider *goose.Provider

	// Of the migration that is running:
	keysOff       bool
	orphansBefore int64 // a file that was written without foreign keys may have some
}

func newMigrator(db *sql.DB, set Migrations) (m *migrator, err error) {
	m = &migrator{db: db}
	if m.files, err = set.files(); err != nil {
		return nil, err
	}
	if m.Store, err = database.NewStore(database.DialectSQLite3, set.Table); err != nil {
		return nil, err
	}
	m.provider, err = goose.NewProvider(goose.DialectCustom, db, m.files, goose.WithStore(m), goose.WithDisableGlobalRegistry(true))
	return m, err
}

// run runs one file, which must be the next of its set.
func (m *migrator) run(ctx context.Context, file *goose.Source) error {
	text, err := fs.ReadFile(m.files, file.Path)
	if err != nil {
		return err
	}
	m.keysOff = mayRebuild(string(text))
	if _, err := m.db.ExecContext(ctx, fmt.Sprint("PRAGMA foreign_keys = ", !m.keysOff)); err != nil {
		return err
	}
	if m.keysOff {
		if m.orphansBefore, err = countOrphans(ctx, m.db); err != nil {
			return err
		}
	}
	if _, err := m.provider.UpTo(ctx, file.Version); err != nil {
		return fmt.Errorf("%s: %w", file.Path, err)
	}
	if _, err := m.db.ExecContext(ctx, "BEGIN; ROLLBACK"); err != nil {
		return fmt.Errorf("%s has BEGIN without COMMIT: %w", file.Path, err)
	}
	return nil
}

// ignoredFiles returns the names of the SQL files that goose does not take for migrations.
func (m *migrator) ignoredFiles() (names []string) {
	taken := map[string]bool{}
	for _, source := range m.provider.ListSources() {
		taken[source.Path] = true
	}
	entries, _ := fs.ReadDir(m.files, ".") // goose has just read them
	for _, e := range entries {
		if strings.EqualFold(path.Ext(e.Name()), ".sql") && !taken[e.Name()] {
			names = append(names, e.Name())
		}
	}
	return names
}

// Insert records that a migration has run, unless it has broken foreign keys.
func (m *migrator) Insert(ctx context.Context, tx database.DBTxConn, r database.InsertRequest) error {
	if m.keysOff {
		orphans, err := countOrphans(ctx, tx)
		if err != nil {
			return err
		}
		if orphans > m.orphansBefore {
			return fmt.Errorf("%w: PRAGMA foreign_key_check finds %d violations, and found %d before; "+
				"a migration that drops a table runs without ON DELETE actions, so delete rows in a file of their own, and rebuild a table by creating the new one first", ErrForeignKey, orphans, m.orphansBefore)
		}
	}
	return m.Store.Insert(ctx, tx, r)
}

// countOrphans returns how many rows violate a foreign key. A table that SQLite cannot check, because
// its key refers to columns that are not unique, counts as one.
func countOrphans(ctx context.Context, q Querier) (total int64, err error) {
	tables, err := All(ctx, q, func(r *sql.Rows, name *string) error { return r.Scan(name) },
		`SELECT DISTINCT t.name FROM sqlite_schema t, pragma_foreign_key_list(t.name) WHERE t.type = 'table'`)
	if err != nil {
		return 0, fmt.Errorf("list foreign keys: %w", err)
	}
	for _, table := range tables {
		var n int64
		err := q.QueryRowContext(ctx, `SELECT count(*) FROM pragma_foreign_key_check(?)`, table).Scan(&n)
		if sqlcode.Of(err) == sqlite3.SQLITE_ERROR {
			n = 1
		} else if err != nil {
			return 0, fmt.Errorf("check the foreign keys of %s: %w", table, err)
		}
		total += n
	}
	return total, nil
}

// warnOfLostParents warns of tables whose foreign keys refer to a table that is gone. That violates no key
// while they are empty. It is no error, because the next release may drop them too.
func warnOfLostParents(ctx context.Context, q Querier, o Options) error {
	lost, err := All(ctx, q, func(r *sql.Rows, text *string) error { return r.Scan(text) },
		`SELECT DISTINCT t.name || ' refers to ' || k."table" FROM sqlite_schema t, pragma_foreign_key_list(t.name) k
		WHERE t.type = 'table' AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = k."table" COLLATE NOCASE)`)
	if err != nil {
		return fmt.Errorf("list foreign keys: %w", err)
	}
	if len(lost) > 0 {
		o.Logger.Warn("inserts will fail, because a foreign key refers to a table that is gone; rebuild a table by creating the new one first, not by renaming the old one", "keys", lost)
	}
	return nil
}
