package store

import (
	"cmp"
	"context"
	"database/sql"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pressly/goose/v3"
	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/base/sqlcode"
)

// Migrations is a set of versioned schema changes, written as goose SQL files
// (00001_name.sql and so on). Each set has its own version numbers. A new file must have a
// higher number than all files of its set that have already run. A database in which
// newer files have run opens with a warning, so that a program can return to its previous release.
//
// A file that drops a table, as a rebuild does, runs with foreign keys off, so that the rows
// that refer to the table stay. If it violates a foreign key, Open returns ErrForeignKey. All
// other files run with foreign keys on.
type Migrations struct {
	// Table is the name of the table that records which files have run, for example
	// "orders_migrations".
	Table string
	FS    fs.FS
	// Dir is the directory in FS that contains the files. Defaults to the root of FS.
	Dir string
}

func (m Migrations) files() (fs.FS, error) { return fs.Sub(m.FS, cmp.Or(m.Dir, ".")) }

//go:embed migrations
var coreFiles embed.FS

// coreTable records which of the event log's own migrations have run.
const coreTable = "outlog_migrations"

// squashedDir is a subdirectory of each of outlog's own migration sets. It holds a single migration
// that creates the set's whole schema, for a database without an event log. That saves most of the
// time of a first start, because SQLite parses the schema again after each ALTER TABLE. An existing
// log runs every step, because some steps derive rows from its data.
const squashed = "squashed"

// oldestUsableVersion is the oldest schema of the event log that this program can read and write
// without migrating it. Commands must work while an older service owns the database.
const oldestReadable = 1

// ownMigrationTables identifies outlog's own migration sets. Open refuses a database that has a
// newer version of one of them. An application decides for itself whether it can run on a newer
// version of its own schema.
var ownTables = []string{coreTable, "intake_migrations", "fleet_migrations"}

// squashed returns the single-step form of one of outlog's own sets. Other sets are unchanged.
func (m Migrations) inOneStep() Migrations {
	dir := path.Join(m.Dir, squashed)
	if _, err := fs.Stat(m.FS, dir); err != nil {
		return m
	}
	if slices.Contains(ownTables, m.Table) {
		m.Dir = dir
	}
	return m
}

// migrationSets returns the event log's set, followed by the application's sets.
func (o Options) migrations() []Migrations {
	return append([]Migrations{{Table: coreTable, FS: coreFiles, Dir: "migrations"}}, o.Migrations...)
}

// migrate creates the database file if it is missing, and brings all sets up to date. An
// existing file is copied first.
func migrate(ctx context.Context, o Options, existed bool) (err error) {
	if o.isFresh(ctx) {
		return nil
	}
	if err := platform.CreateFile(o.Path); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	var first []pragma
	if !existed { // These settings can only be chosen before the first table is created.
		first = []pragma{{"page_size", strconv.Itoa(cmp.Or(o.ownPages, 4096))}, {"auto_vacuum", "2"}}
	}
	db := openPool(o, rolePlain, 1, nil, first...)
	defer func() { err = errors.Join(err, db.Close()) }()

	// Large sorts write temporary files, and a service should need only its own directory.
	dir := strings.ReplaceAll(filepath.Dir(o.Path), "'", "''")
	if _, err := db.ExecContext(ctx, "PRAGMA temp_store_directory = '"+dir+"'"); err != nil {
		o.Logger.Warn("large sorts need the machine's temporary directory: they cannot be done next to the database", "error", err)
	}

	if err := restoreObjects(ctx, db, o); err != nil { // first, because a migration may rely on them
		return err
	}
	var pending []migration
	var newLog bool
	tables := map[string]bool{}
	for _, m := range o.migrations() {
		ran, err := appliedVersions(ctx, db, m.Table)
		if err != nil {
			return err
		}
		if m.Table == coreTable {
			newLog = slices.Max(ran) == 0
		}
		if newLog {
			m = m.inOneStep()
		}
		set, err := newMigrator(db, m)
		if err != nil {
			return fmt.Errorf("migrations of %s: %w", m.Table, err)
		}
		files := set.provider.ListSources()
		if known := files[len(files)-1].Version; slices.Max(ran) > known {
			o.Logger.Warn("the application's schema is newer than this program's migrations", "table", m.Table, "version", slices.Max(ran), "known", known)
		}
		if ignored := set.ignoredFiles(); ignored != nil {
			o.Logger.Warn("some SQL files are not run, because their names are not like 00001_name.sql", "table", m.Table, "files", ignored)
		}
		if tables[m.Table] {
			o.Logger.Warn("two sets of migrations have the same Table, so files with equal numbers are skipped; give each its own", "table", m.Table)
		}
		tables[m.Table] = true
		for _, file := range files {
			if file.Version > slices.Max(ran) {
				pending = append(pending, migration{set, file})
			}
		}
	}
	if len(pending) == 0 {
		return nil
	}
	backup := ""
	if existed {
		if backup, err = backupBeside(ctx, db, o); err != nil {
			return fmt.Errorf("backup before migrating: %w", err)
		}
		o.Logger.Info("schema will be migrated, the database was copied first", "backup", backup)
	}
	if err := up(ctx, o, pending, backup); err != nil {
		return err
	}
	if err := restoreObjects(ctx, db, o); err != nil { // an application's migration may have dropped some
		return err
	}
	if err := warnOfLostParents(ctx, db, o); err != nil {
		return err
	}
	return o.hook("store.after-migration")
}

// isFreshCopy reports whether the caller has just copied the file from a fully migrated database,
// as package outlogtest does. Such a file needs no checks and no migrations.
func (o Options) isFresh(ctx context.Context) bool {
	sets, fresh := private.FreshCopy(ctx)
	return fresh && sets == len(o.Migrations)
}

// migration is a file that has not run yet.
type migration struct {
	set  *migrator
	file *goose.Source
}

// runMigrations runs the pending migrations. If a migration fails before anything was committed,
// runMigrations removes the backup, because each failed start would otherwise add another one.
func up(ctx context.Context, o Options, pending []migration, backup string) error {
	other := openPool(o, roleReader, 1, nil)
	defer other.Close()
	commits := func() (version int64, err error) {
		err = other.QueryRowContext(context.WithoutCancel(ctx), "PRAGMA data_version").Scan(&version)
		return version, err
	}
	before, err := commits()
	if err != nil {
		return err
	}
	var names []string
	for _, m := range pending {
		if err := m.set.run(ctx, m.file); err != nil {
			err = fmt.Errorf("migrate %s: %w", o.Path, err)
			if now, e := commits(); backup != "" && e == nil && now == before {
				err = errors.Join(err, os.Remove(backup))
			}
			return err
		}
		names = append(names, filepath.Base(m.file.Path))
	}
	if backup != "" {
		o.Logger.Info("schema migrated", "migrations", names)
	}
	return nil
}

// checkSchema returns an error if the database belongs to a newer program, or cannot hold an event
// log. With noMigrate, it also refuses a database that is too old, or has no event log yet.
func checkSchema(ctx context.Context, db *sql.DB, o Options, reader bool) (hasLog bool, err error) {
	if o.isFresh(ctx) {
		return true, nil
	}

	if hasLog, err = checkLog(ctx, db, o.Path, reader); err != nil {
		return false, err
	}
	for _, m := range o.migrations() {
		if err := m.checkVersion(ctx, db, o.Path, reader); err != nil {
			return false, err
		}
	}
	return hasLog, nil
}

// checkVersion compares the set's files with the versions that have run in the database.
func (m Migrations) checkVersion(ctx context.Context, db *sql.DB, path string, reader bool) error {
	ran, err := appliedVersions(ctx, db, m.Table)
	if err != nil {
		return err
	}
	files, err := versions(m)
	if err != nil {
		return err
	}

	applied, known := slices.Max(ran), slices.Max(files)
	if applied > known && slices.Contains(ownTables, m.Table) {
		return fmt.Errorf("%w: %s has version %d of %s, this program knows %d; use the newer program or restore a backup",
			ErrNewer, path, applied, m.Table, known)
	}

	for _, v := range files {
		if v < applied && !slices.Contains(ran, v) {
			return invalid("Migrations", fmt.Sprintf("version %d of %s", v, m.Table),
				fmt.Sprintf("above %d, which has run in %s; give the new file a higher number", applied, path))
		}
	}

	if reader && applied < known && (m.Table != coreTable || applied < oldestReadable) {
		return fmt.Errorf("%w: %s has version %d of %s, this program needs %d; its service migrates it when it starts",
			ErrOlder, path, applied, m.Table, known)
	}
	return nil
}

// checkEventLog reports whether the database has an event log. It returns an error if no log can
// be added to the database, or if only a part of the log's schema is left. That happens because
// some migration tools drop the tables that they do not know.
func checkLog(ctx context.Context, db *sql.DB, path string, reader bool) (hasLog bool, err error) {
	ran, err := appliedVersions(ctx, db, coreTable)
	if sqlcode.Of(err)&0xff == sqlite3.SQLITE_NOTADB {
		return false, foreign(path, "is no SQLite database, or an encrypted one")
	}
	if err != nil {
		return false, err
	}
	names, err := All(ctx, db, func(r *sql.Rows, name *string) error { return r.Scan(name) }, `SELECT name FROM sqlite_schema
		WHERE type IN ('table', 'view') AND (name GLOB 'outlog_*' OR name IN ('outbox', 'outbox_status', 'outbox_append')) ORDER BY type, name`)
	if err != nil {
		return false, fmt.Errorf("read schema: %w", err)
	}
	has := func(name string) bool { return slices.Contains(names, name) }
	hasLog, migrated := has(coreTable), slices.Max(ran) > 0
	names = slices.DeleteFunc(names, func(name string) bool { return name == coreTable })
	switch {
	case migrated && has("outlog_meta") && has("outbox") && has("outlog_aggregates"):
		return true, nil
	case migrated, len(names) > 0 && !slices.Equal(names, []string{"outbox"}):
		return false, fmt.Errorf("%w: %s has only a part of the log's schema left (%s), as a tool leaves it that drops tables; restore a backup, or drop these to begin a new log",
			ErrForeign, path, strings.Join(names, ", "))
	case hasLog: // its first migration has not ended
		return true, nil
	case has("outbox"):
		return false, foreign(path, "has a table of its own named outbox")
	case reader:
		return false, foreign(path, "has no log in it")
	}

	var encoding string
	if err = db.QueryRowContext(ctx, "PRAGMA encoding").Scan(&encoding); err != nil {
		return false, err
	}
	if encoding != "UTF-8" {
		err = foreign(path, "stores text as "+encoding+", and the log needs UTF-8")
	}
	return false, err
}

// appliedVersions returns the versions of a migration set that have run in the database. The result
// always includes 0, so that it has a maximum.
func appliedVersions(ctx context.Context, db *sql.DB, table string) ([]int64, error) {
	exists, err := Found(db.QueryRowContext(ctx, `SELECT 1 FROM sqlite_schema WHERE type IN ('table', 'view') AND name = ?`, table), new(int))
	if err != nil {
		return nil, fmt.Errorf("read schema: %w", err)
	}
	if !exists {
		return []int64{0}, nil
	}
	applied, err := All(ctx, db, func(r *sql.Rows, v *int64) error { return r.Scan(v) }, `SELECT version_id FROM "`+table+`" WHERE is_applied`)
	return append(applied, 0), err
}

// gooseUpPattern matches the line that must precede the statements of a migration.
var markUp = regexp.MustCompile(`(?mi)^\s*--\s*\+goose\s+Up\b`)

// fileVersions returns the versions of a migration set's files. The result always includes 0, so
// that it has a maximum.
func versions(m Migrations) ([]int64, error) {
	files, err := m.files()
	if err != nil {
		return nil, fmt.Errorf("migrations of %s: %w", m.Table, err)
	}
	names, err := fs.Glob(files, "*.sql")
	if err != nil {
		return nil, err
	}

	known := []int64{0}
	for _, f := range names {
		v, err := goose.NumericComponent(f)
		if err != nil {
			continue // goose also ignores a file without a version number.
		}

		text, err := fs.ReadFile(files, f)
		if err != nil {
			return nil, fmt.Errorf("migrations of %s: %w", m.Table, err)
		}
		if !markUp.Match(text) {
			return nil, invalid("Migrations", f, "a file with the line `-- +goose Up` above its statements")
		}
		known = append(known, v)
	}
	return known, nil
}
