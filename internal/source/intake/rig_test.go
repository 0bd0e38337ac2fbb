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
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

const table = `CREATE TABLE %s (id INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_type TEXT NOT NULL, aggregate_id TEXT,
	type TEXT NOT NULL, payload TEXT, event_id TEXT DEFAULT (lower(hex(randomblob(16)))), created_at TEXT DEFAULT CURRENT_TIMESTAMP%s)`

// rig is an application's file, and an intake that is led step by step.
type rig struct {
	t    *testing.T
	path string
	app  *sql.DB // the application's connection
	db   *store.DB
	log  *outbox.Log
	file *appfile.File
	in   *intake.Intake
}

func newRig(t *testing.T, o store.Options) *rig {
	dir := t.TempDir()
	r := &rig{t: t, path: filepath.Join(dir, "app.db")}
	o.Path, o.Synchronous, o.Migrations = filepath.Join(dir, "outlog.db"), "NORMAL", []store.Migrations{intake.Migrations}
	var err error
	r.db, err = dbtemplate.Open(t.Context(), o)
	require.NoError(t, err)
	db := r.db
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	r.log, err = outbox.Open(t.Context(), r.db)
	require.NoError(t, err)
	r.file, err = appfile.New(appfile.Options{Path: r.path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, r.file.Close()) })
	r.begin(intake.Options{From: intake.Beginning})
	r.open()
	t.Cleanup(func() { require.NoError(t, r.app.Close()) })
	r.exec(fmt.Sprintf(table, "outbox", ""))
	return r
}

// begin makes another intake, as the next start does.
func (r *rig) begin(o intake.Options) {
	var err error
	r.in, err = intake.New(r.db, r.log, r.file, o)
	require.NoError(r.t, err)
}

func (r *rig) open() {
	var err error
	r.app, err = sql.Open("sqlite", "file:"+r.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(0)")
	require.NoError(r.t, err)
	r.app.SetMaxOpenConns(1)
}

func (r *rig) exec(query string, args ...any) {
	r.t.Helper()
	_, err := r.app.Exec(query, args...)
	require.NoError(r.t, err, query)
}

// insert writes a row of an aggregate as an application does.
func (r *rig) insert(aggregateID, payload any) {
	r.t.Helper()
	r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'OrderPlaced', ?)`, aggregateID, payload)
}

// follow lets the intake read until there is nothing more.
func (r *rig) follow() {
	r.t.Helper()
	r.in.Wake()
	r.stepUntilIdle()
}

func (r *rig) stepUntilIdle() {
	r.t.Helper()
	for more := true; more; {
		var err error
		more, err = r.in.Step(r.t.Context())
		require.NoError(r.t, err)
	}
}

// update runs a statement on the log, as targets and operators do.
func (r *rig) update(query string, args ...any) {
	r.t.Helper()
	require.NoError(r.t, r.db.Update(r.t.Context(), func(tx *store.Tx) error {
		_, err := tx.ExecContext(r.t.Context(), query, args...)
		return err
	}))
}

// finish moves a target's cursor, and creates the target if it is new.
func (r *rig) finish(target string, position int64) {
	r.t.Helper()
	r.update(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES (?1, ?2, 0, '["*"]', 0, 0)
		ON CONFLICT DO UPDATE SET position = ?2`, target, position)
}

// everything is a position after all events.
const everything = 1 << 40

// trim does what `outlog trim` does, and returns how many rows it has deleted.
func (r *rig) trim() int64 {
	r.t.Helper()
	known, err := intake.KnownSources(r.t.Context(), r.db)
	require.NoError(r.t, err)
	require.Len(r.t, known, 1)
	file, err := appfile.New(appfile.Options{Path: known[0].Path, Table: known[0].Layout.Table, Columns: known[0].Layout.Columns, Trim: true})
	require.NoError(r.t, err)
	proof, err := intake.Prove(r.t.Context(), r.db)
	require.NoError(r.t, err)
	n, err := intake.Trim(r.t.Context(), r.db, known[0], file, proof)
	require.NoError(r.t, errors.Join(err, file.Close()))
	return n
}

// reopen makes another intake that reads a file, as a start with other settings does.
func (r *rig) reopen(file appfile.Options, o intake.Options) {
	r.t.Helper()
	require.NoError(r.t, r.file.Close())
	var err error
	file.Path = cmp.Or(file.Path, r.path)
	r.file, err = appfile.New(file)
	require.NoError(r.t, err)
	r.begin(o)
}

// column returns one column of a query.
func column(t *testing.T, q store.Querier, query string) []string {
	t.Helper()
	list, err := store.All(t.Context(), q, func(rows *sql.Rows, s *string) error { return rows.Scan(s) }, query)
	require.NoError(t, err)
	return list
}

// rows are the payloads in the application's table, and ids the ids of the log's events.
func (r *rig) rows() []string { return column(r.t, r.app, `SELECT payload FROM outbox ORDER BY id`) }
func (r *rig) ids() []string {
	return column(r.t, r.db.Reader(), `SELECT event_id FROM outbox ORDER BY position`)
}

// noticed are the kinds of the intake's notices.
func (r *rig) noticed() (kinds []intake.NoticeKind) {
	for _, n := range r.in.Status().Notices {
		kinds = append(kinds, n.Kind)
	}
	return kinds
}

// events are the payloads in the log, in its order.
func (r *rig) events() []string {
	return column(r.t, r.db.Reader(), `SELECT payload FROM outbox ORDER BY position`)
}
