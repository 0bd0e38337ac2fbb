package restore

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"outlog/internal/admin/intakestate"
	"outlog/internal/base/datadir"
	"outlog/internal/base/human"
	"outlog/internal/base/integrity"
	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/maintenance/backups"
)

// rowGap is how many numbers the outbox table of a restored file skips. A receiver that orders events by source_row
// would otherwise drop the new ones.
const rowGap = 1_000_000

// app is a copy of an application's file, and its place.
type app struct {
	copy, path string
	table      string
	mode       fs.FileMode // for a place that has no file
	isTenant   bool
	copiedAt   time.Time // zero if it is not known

	stamp string // of the file in the place, from before it was described
}

var errUndecided = errors.New("nothing was restored; choose --app keep for the present file, or --app replace for the copy")

// stageLoneApp prepares a copy of an application's file that comes without a log.
func (r *restorer) stageLoneApp(ctx context.Context) error {
	a, err := r.placeLoneApp()
	if err != nil {
		return err
	}

	r.printf("%s has no log, so it is a copy of the application's file. The log stays as it is.\n", human.Printable(a.copy))
	apps, err := r.chooseApps(ctx, []app{a})
	if err != nil {
		return err
	}
	if len(apps) == 0 {
		return errors.New("nothing was restored, because the present file stays")
	}

	old := readOldLog(ctx, r.place.database)
	if err := r.stageApps(ctx, apps, old); err != nil {
		return err
	}
	r.printCautions()
	r.plan.Advice = r.adviceForLoneApp(old)
	return nil
}

func (r *restorer) placeLoneApp() (app, error) {
	s := r.source
	config := r.opts.Config
	a := app{copy: s.file, table: intakestate.DefaultTable, mode: 0o600}

	a.path, a.isTenant = r.pathOfLoneApp()
	if a.path == "" {
		return app{}, fmt.Errorf("%s has no log, and the settings do not say which file it is a copy of; "+
			"give it the name of a file that `database` lists, in a folder of the same name if several have that name", s.file)
	}
	if a.path == platform.Resolve(s.file) {
		return app{}, fmt.Errorf("%s is in the application's place already; move it elsewhere first", s.file)
	}

	tables := []string{a.table}
	if config != nil {
		a.table = cmp.Or(config.Table, a.table)
		tables = append([]string{a.table}, config.CapturedTables...)
	}
	if slices.ContainsFunc(tables, s.HasTable) {
		return a, nil
	}
	return app{}, fmt.Errorf("%s has neither a log nor the table %s, so it is not a copy of %s",
		s.file, strings.Join(tables, " or "), a.path)
}

// pathOfLoneApp returns the place of a copy that comes without a log, or "" if there is no single one.
func (r *restorer) pathOfLoneApp() (path string, isTenant bool) {
	file := r.source.file

	// The user may have named one file of a backup.
	manifest, _ := backups.ReadManifest(filepath.Dir(file))
	for _, original := range manifest.Apps {
		if original.Name == filepath.Base(file) {
			return r.configuredPath(manifest, original), original.Tenant != ""
		}
	}

	listed, config := r.listedFiles(), r.opts.Config
	hasTenants := config != nil && config.Tenants != nil
	if len(listed) == 1 && !hasTenants {
		return listed[0], false
	}

	// An earlier restore has moved the file into a folder next to its place.
	if folder := filepath.Dir(file); strings.Contains(filepath.Base(folder), datadir.RestoreAside.Name) {
		file = filepath.Join(filepath.Dir(folder), filepath.Base(file))
	}

	candidates := slices.Clone(listed)
	if hasTenants {
		tenants, err := config.Tenants.Files()
		if err != nil {
			return "", false
		}
		for _, tenantFile := range tenants {
			candidates = append(candidates, platform.Resolve(platform.Absolute(tenantFile)))
		}
	}

	path = bestMatch(file, candidates)
	return path, path != "" && !slices.Contains(listed, path)
}

// chooseApps shows each file that exists next to its copy, and returns the copies that are to be restored.
func (r *restorer) chooseApps(ctx context.Context, apps []app) (chosen []app, err error) {
	var existing, missingTenants []app
	for _, a := range apps {
		a.stamp = sqlitefile.ReadStamp(a.path).Text()
		if !platform.Exists(a.path) && a.isTenant && r.source.HasLog() {
			missingTenants = append(missingTenants, a)
			continue
		}
		if !platform.Exists(a.path) {
			r.printf("%s is missing, and is restored.", human.Printable(a.path))
			chosen = append(chosen, a)
			continue
		}

		if err := checkHasNoLog(ctx, a.path); err != nil {
			return nil, err
		}
		if !r.source.isReplica() { // The user has chosen before the download.
			r.printComparison(ctx, a)
		}
		existing = append(existing, a)
	}

	choice := r.opts.App
	if len(existing) > 0 {
		if choice, err = r.chooseApp(); err != nil {
			return nil, err
		}
	}

	for _, a := range missingTenants {
		if choice == Keep { // It may have been erased on purpose.
			r.printf("%s is missing, and STAYS so. To get it back, run `outlog restore %s`.",
				human.Printable(a.path), human.ShellQuote(human.Printable(a.copy)))
			continue
		}
		r.printf("%s is missing, and is restored.", human.Printable(a.path))
		chosen = append(chosen, a)
	}
	for _, a := range existing {
		if choice == Keep {
			r.printf("%s STAYS as it is.", human.Printable(a.path))
			continue
		}
		r.printf("%s is replaced.\n  LOST: all its changes since the copy was made.", human.Printable(a.path))
		chosen = append(chosen, a)
	}
	return chosen, nil
}

func checkHasNoLog(ctx context.Context, appPath string) error {
	if present, _ := backups.ReadContents(ctx, appPath); present.HasLog() {
		return fmt.Errorf("%s has a log of its own, so it is not the application's file of this backup", appPath)
	}
	return nil
}

func (r *restorer) chooseApp() (AppChoice, error) {
	choice := r.opts.App
	if choice == Undecided {
		choice = r.opts.ChooseApp()
	}
	if choice == Undecided {
		return Undecided, errUndecided
	}
	return choice, nil
}

func (r *restorer) printComparison(ctx context.Context, a app) {
	r.printf("%s exists:", human.Printable(a.path))
	r.printf("  the present file: %s", describePresent(ctx, a))

	age := "as it was at " + formatTime(a.copiedAt)
	if a.copiedAt.IsZero() {
		age = "written at " + formatTime(lastChange(a.copy)) + ", but its data may be older"
	}
	r.printf("  the copy:         %s, %s, %s", human.Size(backups.FileSize(a.copy)), describeRows(ctx, a.copy, a.table), age)
}

func describePresent(ctx context.Context, a app) string {
	return fmt.Sprintf("%s, %s, last changed at %s",
		human.Size(backups.FileSize(a.path)), describeRows(ctx, a.path, a.table), formatTime(lastChange(a.path)))
}

// lastChange returns when an SQLite file was last written. Any reader creates an empty -wal, which does not count.
func lastChange(path string) (last time.Time) {
	if info, err := os.Stat(path); err == nil {
		last = info.ModTime()
	}
	wal, err := os.Stat(path + "-wal")
	if err != nil {
		return last
	}
	if wal.Size() > 0 && wal.ModTime().After(last) {
		return wal.ModTime()
	}
	return last
}

// describeRows says how many rows the application's own tables have.
func describeRows(ctx context.Context, path, outboxTable string) string {
	count, uncounted, err := countRows(ctx, path, outboxTable)
	if err != nil {
		return "UNREADABLE (" + human.Printable(err.Error()) + ")"
	}

	text := human.Count(count, "row", "rows") + " outside the outbox table"
	if uncounted > 0 {
		text += " and " + human.Count(uncounted, "table", "tables") + " that only the application can count"
	}
	return text
}

func countRows(ctx context.Context, path, outboxTable string) (total, uncounted int64, err error) {
	db, err := backups.OpenToRead(path)
	if err != nil {
		return 0, 0, err
	}
	defer db.Close()

	// A virtual table may need a module of the application. Its rows are in ordinary tables.
	tables, err := backups.QueryTexts(ctx, db, `
		SELECT name FROM sqlite_schema
		WHERE type = 'table' AND rootpage > 0 AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_litestream_*'`)
	if err != nil {
		return 0, 0, err
	}

	for _, table := range tables {
		if strings.EqualFold(table, outboxTable) {
			continue
		}
		var count int64
		// Without the index, the count needs no collation of the application, unless the table's key has one.
		err := db.QueryRowContext(ctx, `SELECT count(*) FROM `+sqlcode.QuoteName(table)+` NOT INDEXED`).Scan(&count)
		if integrity.NeedsApplication(err) {
			uncounted++
		} else if err != nil {
			return 0, 0, err
		}
		total += count
	}
	return total, uncounted, nil
}

// stageApps prepares the copies of the application's files, and verifies them.
func (r *restorer) stageApps(ctx context.Context, apps []app, old oldLog) error {
	for _, a := range apps {
		if err := r.makeFolder(filepath.Dir(a.path), 0o755); err != nil {
			return err
		}

		// A file that cannot be read has no number to offer. The gap then has to suffice.
		lastRow, _ := backups.ReadSequence(ctx, a.path, a.table)
		lastRow = max(lastRow, r.laterProgress(old).LastRow)

		s := swap{Path: a.path, Stamp: a.stamp, IsDatabase: true, Table: a.table, IsHidden: a.isTenant}
		err := r.stage(ctx, a.copy, s, a.mode, func(staged string) error {
			if err := r.checkFile(ctx, staged, a.path); err != nil {
				return err
			}
			return update(staged, func(db *sql.DB) error { return skipRows(ctx, db, a.table, lastRow) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// skipRows makes the outbox table continue rowGap above its own numbers, and above lastRow.
func skipRows(ctx context.Context, db *sql.DB, table string, lastRow int64) error {
	const query = `
		SELECT name FROM sqlite_schema
		WHERE type = 'table' AND name = ? COLLATE NOCASE AND EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence')`
	err := db.QueryRowContext(ctx, query, table).Scan(&table)
	if errors.Is(err, sql.ErrNoRows) { // The file has only captured tables, or no table with AUTOINCREMENT.
		return nil
	}
	if err != nil {
		return err
	}

	sequence, err := backups.QuerySequence(ctx, db, table)
	if err != nil {
		return err
	}
	return setSequence(ctx, db, table, max(sequence, lastRow)+rowGap)
}
