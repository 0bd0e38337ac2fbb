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
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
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

// createVisits makes a table for commits without an event.
const createVisits = `CREATE TABLE visits (id INTEGER PRIMARY KEY AUTOINCREMENT, data)`

// appFixture is an application's file and a log that its rows go to.
type appFixture struct {
	t    *testing.T
	path string
	app  *sql.DB // the application's connection
	db   *store.Engine
	log  *outbox.Log
}

// newAppFixture makes a file in WAL mode and an empty log.
func newAppFixture(t *testing.T, statements ...string) *appFixture {
	fixture := &appFixture{t: t, path: filepath.Join(t.TempDir(), "app.db")}
	db, err := dbtemplate.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL", Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(t, err)
	fixture.db = db.Engine()
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	fixture.log, err = outbox.Open(t.Context(), db)
	require.NoError(t, err)
	require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error { // a target that finishes every event at once
		_, err := tx.ExecContext(t.Context(), `INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('crm', 1 << 40, 0, '["*"]', 0, 0)`)
		return err
	}))
	fixture.connect()
	t.Cleanup(fixture.disconnect)
	fixture.exec("PRAGMA journal_mode = wal")
	if len(statements) == 0 {
		statements = []string{ddl}
	}
	for _, s := range statements {
		fixture.exec(s)
	}
	return fixture
}

// connect opens the application's connection, disconnect closes it.
func (fixture *appFixture) connect() {
	db, err := sql.Open("sqlite", "file:"+fixture.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(0)")
	require.NoError(fixture.t, err)
	db.SetMaxOpenConns(1)
	fixture.app = db
}

func (fixture *appFixture) disconnect() { require.NoError(fixture.t, fixture.app.Close()) }

func (fixture *appFixture) exec(query string, args ...any) {
	fixture.t.Helper()
	_, err := fixture.app.Exec(query, args...)
	require.NoError(fixture.t, err)
}

// commitWithLockProof commits a statement so that f sees the write lock.
func (fixture *appFixture) commitWithLockProof(f *appfile.File, statement string) {
	fixture.t.Helper()
	fixture.exec(`BEGIN IMMEDIATE`)
	fixture.exec(statement)
	f.Changed()
	fixture.exec(`COMMIT`)
	f.Changed()
}

// insertEvent inserts an event of an aggregate.
func (fixture *appFixture) insertEvent(id any, payload string) {
	fixture.t.Helper()
	fixture.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, 'OrderPlaced', ?)`, id, payload)
}

func (fixture *appFixture) newFile(o appfile.Options) *appfile.File {
	o.Path = fixture.path
	f, err := appfile.New(o)
	require.NoError(fixture.t, err)
	return f
}

func (fixture *appFixture) intake(o intake.Options) *intake.Intake {
	o.From = cmp.Or(o.From, intake.Beginning) // on a busy machine there are many rows at the first look
	in, err := intake.New(fixture.db, fixture.log.Engine(), fixture.newFile(appfile.Options{}), o)
	require.NoError(fixture.t, err)
	return in
}

// run runs an intake until the returned function is called, or the test ends.
func (fixture *appFixture) run(in *intake.Intake) (stop func()) {
	ctx, cancel := context.WithCancel(fixture.t.Context())
	done := make(chan error, 1)
	go func() { done <- in.Run(ctx) }()
	stopped := false
	stop = func() {
		if !stopped {
			stopped = true
			cancel()
			require.NoError(fixture.t, testkit.Receive(fixture.t, done))
		}
	}
	fixture.t.Cleanup(stop)
	return stop
}

// payloads returns the payloads of the log's events, in order.
func (fixture *appFixture) payloads() []string {
	list, err := store.All(fixture.t.Context(), fixture.db.Reader(), func(rows *sql.Rows, s *string) error { return rows.Scan(s) }, `SELECT payload FROM outbox ORDER BY position`)
	require.NoError(fixture.t, err)
	return list
}

// eventually waits for a condition that another goroutine brings about.
func (fixture *appFixture) eventually(ok func() bool, what string) {
	fixture.t.Helper()
	require.Eventually(fixture.t, ok, testkit.Limit, 2*time.Millisecond, what)
}
