package intake_test

import (
	"cmp"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/dbtemplate"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

const table = `CREATE TABLE %s (id INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_type TEXT NOT NULL, aggregate_id TEXT,
	type TEXT NOT NULL, payload TEXT, event_id TEXT DEFAULT (lower(hex(randomblob(16)))), created_at TEXT DEFAULT CURRENT_TIMESTAMP%s)`

// intakeFixture is an application's file, and an intake that the test runs step by step.
type intakeFixture struct {
	t      *testing.T
	path   string
	app    *sql.DB // the application's connection
	db     *store.Engine
	log    *outbox.Engine
	file   *appfile.File
	intake *intake.Intake
}

func newIntakeFixture(t *testing.T, o store.Options) *intakeFixture {
	dir := t.TempDir()
	f := &intakeFixture{t: t, path: filepath.Join(dir, "app.db")}
	o.Path, o.Synchronous, o.Migrations = filepath.Join(dir, "outlog.db"), "NORMAL", []store.Migrations{intake.Migrations}
	var err error
	openedDB, err := dbtemplate.Open(t.Context(), o)
	f.db = openedDB.Engine()
	require.NoError(t, err)
	db := f.db.DB
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	openedLog, err := outbox.Open(t.Context(), f.db.DB)
	f.log = openedLog.Engine()
	require.NoError(t, err)
	f.file, err = appfile.New(appfile.Options{Path: f.path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.file.Close()) })
	f.restartIntake(intake.Options{From: intake.Beginning})
	f.open()
	t.Cleanup(func() { require.NoError(t, f.app.Close()) })
	f.exec(fmt.Sprintf(table, "outbox", ""))
	return f
}

// restartIntake makes another intake, as the next start does.
func (f *intakeFixture) restartIntake(o intake.Options) {
	var err error
	f.intake, err = intake.New(f.db, f.log, f.file, o)
	require.NoError(f.t, err)
}

func (f *intakeFixture) open() {
	var err error
	f.app, err = sql.Open("sqlite", "file:"+f.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(0)")
	require.NoError(f.t, err)
	f.app.SetMaxOpenConns(1)
}

func (f *intakeFixture) exec(query string, args ...any) {
	f.t.Helper()
	_, err := f.app.Exec(query, args...)
	require.NoError(f.t, err, query)
}

// insert writes a row of an aggregate as an application does.
func (f *intakeFixture) insert(aggregateID, payload any) {
	f.t.Helper()
	f.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'OrderPlaced', ?)`, aggregateID, payload)
}

// importAll lets the intake read until there is nothing more.
func (f *intakeFixture) importAll() {
	f.t.Helper()
	f.intake.Wake()
	f.stepUntilIdle()
}

func (f *intakeFixture) stepUntilIdle() {
	f.t.Helper()
	for more := true; more; {
		var err error
		more, err = f.intake.Step(f.t.Context())
		require.NoError(f.t, err)
	}
}

// execInLog runs a statement on the log, as targets and operators do.
func (f *intakeFixture) execInLog(query string, args ...any) {
	f.t.Helper()
	require.NoError(f.t, f.db.Update(f.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(f.t.Context(), query, args...)
		return err
	}))
}

// setCursor moves a target's cursor, and creates the target if it is new.
func (f *intakeFixture) setCursor(target string, position int64) {
	f.t.Helper()
	f.execInLog(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES (?1, ?2, 0, '["*"]', 0, 0)
		ON CONFLICT DO UPDATE SET position = ?2`, target, position)
}

// everything is a position after all events.
const everything = 1 << 40

// trim does what `outlog trim` does, and returns how many rows it has deleted.
func (f *intakeFixture) trim() int64 {
	f.t.Helper()
	known, err := intake.KnownSources(f.t.Context(), f.db)
	require.NoError(f.t, err)
	require.Len(f.t, known, 1)
	file, err := appfile.New(appfile.Options{Path: known[0].Path, Table: known[0].Layout.Table, Columns: known[0].Layout.Columns, Trim: true})
	require.NoError(f.t, err)
	proof, err := intake.Prove(f.t.Context(), f.db)
	require.NoError(f.t, err)
	n, err := intake.Trim(f.t.Context(), f.db, known[0], file, proof)
	require.NoError(f.t, errors.Join(err, file.Close()))
	return n
}

// reopen makes another intake that reads a file, as a start with other settings does.
func (f *intakeFixture) reopen(file appfile.Options, o intake.Options) {
	f.t.Helper()
	require.NoError(f.t, f.file.Close())
	var err error
	file.Path = cmp.Or(file.Path, f.path)
	f.file, err = appfile.New(file)
	require.NoError(f.t, err)
	f.restartIntake(o)
}

// column returns one column of a query.
func column(t *testing.T, q store.Querier, query string) []string {
	t.Helper()
	list, err := store.All(t.Context(), q, func(rows *sql.Rows, s *string) error { return rows.Scan(s) }, query)
	require.NoError(t, err)
	return list
}

// rows are the payloads in the application's table, and ids the ids of the log's events.
func (f *intakeFixture) rows() []string {
	return column(f.t, f.app, `SELECT payload FROM outbox ORDER BY id`)
}
func (f *intakeFixture) ids() []string {
	return column(f.t, f.db.Reader(), `SELECT event_id FROM outbox ORDER BY position`)
}

// noticeKinds returns the kinds of the intake's notices.
func (f *intakeFixture) noticeKinds() (kinds []intake.NoticeKind) {
	for _, n := range f.intake.Status().Notices {
		kinds = append(kinds, n.Kind)
	}
	return kinds
}

// events are the payloads in the log, in its order.
func (f *intakeFixture) events() []string {
	return column(f.t, f.db.Reader(), `SELECT payload FROM outbox ORDER BY position`)
}
