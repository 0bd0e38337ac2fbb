package capture

import (
	"context"
	"database/sql"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin/capturestate"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
	"outlog/outbox"
	"outlog/store"
)

// captureFixture is an application's file, a log, and the capture of one table.
type captureFixture struct {
	t        testing.TB
	path     string
	journal  string
	app      *sql.DB
	db       *store.Engine
	log      *outbox.Log
	spec     Spec
	others   []Spec // further captured tables
	limits   limits
	capture  *Capture
	logLines testkit.Lines
	read     int64 // position of the last event that events has returned

	refuse    func() error // called at each Append
	afterRead func()
}

// newCaptureFixture makes a file in WAL mode. Its table t is captured with all columns, in small pages and
// parts, and without waiting after a migration.
func newCaptureFixture(t testing.TB, statements ...string) *captureFixture {
	return newFixtureWithFormat(t, format{pageSize: 512, encoding: "UTF-8", journal: "wal"}, statements...)
}

// format is how a file stores its tables.
type format struct {
	pageSize, reserved, autoVacuum int
	encoding, journal              string
}

// create writes an empty file.
func (f format) create(t testing.TB, path string) {
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	_, err = db.Exec(fmt.Sprintf(`PRAGMA synchronous = off; PRAGMA page_size = %d; PRAGMA encoding = '%s'; PRAGMA auto_vacuum = %d; CREATE TABLE x (x); DROP TABLE x; VACUUM`, f.pageSize, f.encoding, f.autoVacuum))
	require.NoError(t, errors.Join(err, db.Close()))
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	data[20] = byte(f.reserved) // the file has one empty page, so its header can still be changed
	binary.BigEndian.PutUint16(data[105:], uint16(f.pageSize-f.reserved))
	require.NoError(t, os.WriteFile(path, data, 0o600))
}

// connect starts the application.
func (f *captureFixture) connect() {
	var err error
	f.app, err = sql.Open("sqlite", "file:"+f.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(off)&_pragma=journal_mode("+f.journal+")")
	require.NoError(f.t, err)
	f.app.SetMaxOpenConns(1)
}

func newFixtureWithFormat(t testing.TB, f format, statements ...string) *captureFixture {
	fixture := &captureFixture{t: t, path: filepath.Join(t.TempDir(), "app.db"), journal: f.journal, spec: Spec{Table: "t", All: true, Existing: Skip}}
	fixture.limits = limits{batchRows: 20, lookupTimeout: testkit.Limit, afterRead: func() {
		if fixture.afterRead != nil {
			fixture.afterRead()
		}
	}}
	fixture.openLog(filepath.Join(t.TempDir(), "outlog.db"))
	f.create(t, fixture.path)
	fixture.connect()
	t.Cleanup(func() {
		fixture.stop()
		require.NoError(t, fixture.app.Close())
	})
	for _, s := range statements {
		fixture.exec(s)
	}
	return fixture
}

func (f *captureFixture) openLog(path string) {
	db, err := dbtemplate.Open(f.t.Context(), store.Options{Path: path, Synchronous: "NORMAL", Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { require.NoError(f.t, db.Close()) })
	f.db = db.Engine()
	f.log, err = outbox.Open(f.t.Context(), db)
	require.NoError(f.t, err)
}

// peopleTable returns the SQL for a table t with n rows.
func peopleTable(n int) string {
	return `CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT);` + fill(1, n)
}

func fill(from, to int) string {
	return fmt.Sprintf(`WITH RECURSIVE n (i) AS (SELECT %d UNION ALL SELECT i + 1 FROM n WHERE i < %d) INSERT INTO t SELECT i, 'name ' || i FROM n;`, from, to)
}

func (f *captureFixture) exec(query string, args ...any) {
	f.t.Helper()
	_, err := f.app.Exec(query, args...)
	require.NoError(f.t, err, query)
}

func (f *captureFixture) Store() *store.Engine { return f.db }

func (f *captureFixture) Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error) {
	appended, err := f.log.Append(ctx, tx, events...)
	if err == nil && f.refuse != nil {
		err = f.refuse()
	}
	return appended, err
}

func (f *captureFixture) reader() *appfile.Reader {
	file, err := appfile.New(appfile.Options{Path: f.path})
	require.NoError(f.t, err)
	return file.Reader()
}

func (f *captureFixture) stop() {
	if f.capture != nil {
		require.NoError(f.t, f.capture.Close())
	}
	f.capture = nil
}

// open starts the service, without a scan.
func (f *captureFixture) open() {
	f.stop()
	specs := append([]Spec{f.spec}, f.others...)
	require.NoError(f.t, Register(f.t.Context(), f.db, specs))
	var err error
	f.capture, err = New(f.t.Context(), f, f.reader(), specs, Options{Logger: f.logLines.Logger()})
	require.NoError(f.t, err)
	for _, t := range f.capture.tables {
		t.limits = f.limits
	}
}

// start starts the service, and returns the events of its first scan.
func (f *captureFixture) start() []string {
	f.t.Helper()
	f.open()
	return f.changes()
}

func (f *captureFixture) table() *table  { return f.capture.tables[0] }
func (f *captureFixture) status() Status { return f.capture.Status()[0] }

// runRound does what Run does after a wake-up.
func (f *captureFixture) runRound() Status {
	f.capture.scanOnce(f.t.Context(), everyTable)
	return f.status()
}

// run runs the capture until the returned function is called.
func (f *captureFixture) run() (stop func()) {
	ctx, cancel := context.WithCancel(f.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- f.capture.Run(ctx) }()
	return func() {
		cancel()
		require.NoError(f.t, testkit.Receive(f.t, ended))
	}
}

func (f *captureFixture) eventually(condition func() bool) {
	f.t.Helper()
	require.Eventually(f.t, condition, testkit.Limit, 2*time.Millisecond)
}

func (f *captureFixture) stored() capturestate.Table {
	t, err := capturestate.Find(f.t.Context(), f.db.Reader(), f.spec.Table)
	require.NoError(f.t, err)
	return t
}

// event is a captured event as a receiver reads it.
type event struct {
	id, kind, payload          string
	Key, Before, After, Lookup map[string]json.RawMessage
	Changed                    []string
}

// events returns the events that are new since the last call.
func (f *captureFixture) events() []event {
	list, err := store.All(f.t.Context(), f.db.Reader(), func(rows *sql.Rows, e *event) error {
		if err := rows.Scan(&f.read, &e.id, &e.kind, &e.payload); err != nil {
			return err
		}
		e.kind = strings.TrimPrefix(e.kind, f.spec.Name()+".")
		return json.Unmarshal([]byte(e.payload), e)
	}, `SELECT position, aggregate_id, type, payload FROM outbox WHERE position > ? ORDER BY position`, f.read)
	require.NoError(f.t, err)
	return list
}

// scan runs statements and a round that must succeed, and returns the new events.
func (f *captureFixture) scan(statements ...string) []event {
	f.t.Helper()
	for _, s := range statements {
		f.exec(s)
	}
	s := f.runRound()
	require.Equal(f.t, capturestate.Watching, s.State, s.Reason)
	return f.events()
}

// changes is scan, with each event as "updated 7".
func (f *captureFixture) changes(statements ...string) (list []string) {
	f.t.Helper()
	for _, e := range f.scan(statements...) {
		list = append(list, e.kind+" "+e.id)
	}
	return list
}

// failAppend makes the nth Append from now on fail.
func (f *captureFixture) failAppend(n int) {
	f.refuse = func() error {
		if n--; n == 0 {
			return errors.New("the disk is full")
		}
		return nil
	}
}

// atRead runs statements after the nth read from now on.
func (f *captureFixture) atRead(n int, statements string) {
	f.afterRead = func() {
		if n--; n == 0 {
			f.exec(statements)
		}
	}
}
