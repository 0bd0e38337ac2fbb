package appfile_test

import (
	"cmp"
	"context"
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// ddl is the table that applications make.
var ddl = func() string {
	text, err := appfile.Definition("sql")
	if err != nil {
		panic(err)
	}
	return text
}()

// rig is an application's file and a log that its rows go to.
type rig struct {
	t    *testing.T
	path string
	app  *sql.DB // the application's connection
	db   *store.DB
	log  *outbox.Log
}

// newRig makes a file in WAL mode and an empty log.
func newRig(t *testing.T, statements ...string) *rig {
	r := &rig{t: t, path: filepath.Join(t.TempDir(), "app.db")}
	db, err := dbtemplate.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL", Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	r.db = db
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	r.log, err = outbox.Open(t.Context(), db)
	require.NoError(t, err)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { // a target that finishes every event at once
		_, err := tx.ExecContext(t.Context(), `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('crm', 1 << 40, 0, '["*"]', 0, 0)`)
		return err
	}))
	r.connect()
	t.Cleanup(r.disconnect)
	r.exec("PRAGMA journal_mode = wal")
	if len(statements) == 0 {
		statements = []string{ddl}
	}
	for _, s := range statements {
		r.exec(s)
	}
	return r
}

// connect opens the application's connection, disconnect closes it.
func (r *rig) connect() {
	db, err := sql.Open("sqlite", "file:"+r.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(0)")
	require.NoError(r.t, err)
	db.SetMaxOpenConns(1)
	r.app = db
}

func (r *rig) disconnect() { require.NoError(r.t, r.app.Close()) }

func (r *rig) exec(query string, args ...any) {
	r.t.Helper()
	_, err := r.app.Exec(query, args...)
	require.NoError(r.t, err)
}

// witnessed commits a statement so that f sees the write lock.
func (r *rig) witnessed(f *appfile.File, statement string) {
	r.t.Helper()
	r.exec(`BEGIN IMMEDIATE`)
	r.exec(statement)
	f.Changed()
	r.exec(`COMMIT`)
	f.Changed()
}

// order inserts an event of an aggregate.
func (r *rig) order(id any, payload string) {
	r.t.Helper()
	r.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'OrderPlaced', ?)`, id, payload)
}

func (r *rig) file(o appfile.Options) *appfile.File {
	o.Path = r.path
	f, err := appfile.New(o)
	require.NoError(r.t, err)
	return f
}

func (r *rig) intake(o intake.Options) *intake.Intake {
	o.From = cmp.Or(o.From, intake.Beginning) // on a busy machine there are many rows at the first look
	in, err := intake.New(r.db, r.log, r.file(appfile.Options{}), o)
	require.NoError(r.t, err)
	return in
}

// run runs an intake until the returned function is called, or the test ends.
func (r *rig) run(in *intake.Intake) (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	done := make(chan error, 1)
	go func() { done <- in.Run(ctx) }()
	stopped := false
	stop = func() {
		if !stopped {
			stopped = true
			cancel()
			require.NoError(r.t, testkit.Receive(r.t, done))
		}
	}
	r.t.Cleanup(stop)
	return stop
}

// payloads are those of the log, in its order.
func (r *rig) payloads() []string {
	list, err := store.All(r.t.Context(), r.db.Reader(), func(rows *sql.Rows, s *string) error { return rows.Scan(s) }, `SELECT payload FROM outbox ORDER BY position`)
	require.NoError(r.t, err)
	return list
}

// eventually waits for a condition that another goroutine brings about.
func (r *rig) eventually(ok func() bool, what string) {
	r.t.Helper()
	require.Eventually(r.t, ok, testkit.Limit, 2*time.Millisecond, what)
}
