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

	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/source/appfile"
	"outlog/internal/source/capturestate"
	"outlog/internal/source/intake"
	"outlog/outbox"
	"outlog/store"
)

// rig is an application's file, a log, and the capture of one table.
type rig struct {
	t       testing.TB
	path    string
	journal string
	app     *sql.DB
	db      *store.DB
	log     *outbox.Log
	spec    Spec
	others  []Spec // further captured tables
	limits  limits
	capture *Capture
	said    testkit.Lines
	read    int64 // position of the last event that events has returned

	refuse    func() error // called at each Append
	afterRead func()
}

// newRig makes a file in WAL mode. Its table t is captured with all columns, in small pages and
// parts, and without waiting after a migration.
func newRig(t testing.TB, statements ...string) *rig {
	return newRigOf(t, format{pageSize: 512, encoding: "UTF-8", journal: "wal"}, statements...)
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
func (r *rig) connect() {
	var err error
	r.app, err = sql.Open("sqlite", "file:"+r.path+"?_pragma=busy_timeout(60000)&_pragma=synchronous(off)&_pragma=journal_mode("+r.journal+")")
	require.NoError(r.t, err)
	r.app.SetMaxOpenConns(1)
}

func newRigOf(t testing.TB, f format, statements ...string) *rig {
	r := &rig{t: t, path: filepath.Join(t.TempDir(), "app.db"), journal: f.journal, spec: Spec{Table: "t", All: true, Existing: Skip}}
	r.limits = limits{batchRows: 20, lookupTimeout: testkit.Limit, afterRead: func() {
		if r.afterRead != nil {
			r.afterRead()
		}
	}}
	r.openLog(filepath.Join(t.TempDir(), "outlog.db"))
	f.create(t, r.path)
	r.connect()
	t.Cleanup(func() {
		r.stop()
		require.NoError(t, r.app.Close())
	})
	for _, s := range statements {
		r.exec(s)
	}
	return r
}

func (r *rig) openLog(path string) {
	db, err := dbtemplate.Open(r.t.Context(), store.Options{Path: path, Synchronous: "NORMAL", Migrations: []store.Migrations{intake.Migrations}})
	require.NoError(r.t, err)
	r.t.Cleanup(func() { require.NoError(r.t, db.Close()) })
	r.db = db
	r.log, err = outbox.Open(r.t.Context(), db)
	require.NoError(r.t, err)
}

// people is a table t with n rows.
func people(n int) string { return `CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT);` + fill(1, n) }

func fill(from, to int) string {
	return fmt.Sprintf(`WITH RECURSIVE n (i) AS (SELECT %d UNION ALL SELECT i + 1 FROM n WHERE i < %d) INSERT INTO t SELECT i, 'name ' || i FROM n;`, from, to)
}

func (r *rig) exec(query string, args ...any) {
	r.t.Helper()
	_, err := r.app.Exec(query, args...)
	require.NoError(r.t, err, query)
}

func (r *rig) Store() *store.DB { return r.db }

func (r *rig) Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error) {
	appended, err := r.log.Append(ctx, tx, events...)
	if err == nil && r.refuse != nil {
		err = r.refuse()
	}
	return appended, err
}

func (r *rig) reader() *appfile.Reader {
	file, err := appfile.New(appfile.Options{Path: r.path})
	require.NoError(r.t, err)
	return file.Reader()
}

func (r *rig) stop() {
	if r.capture != nil {
		require.NoError(r.t, r.capture.Close())
	}
	r.capture = nil
}

// open is a start of the service, without a scan.
func (r *rig) open() {
	r.stop()
	specs := append([]Spec{r.spec}, r.others...)
	require.NoError(r.t, Register(r.t.Context(), r.db, specs))
	var err error
	r.capture, err = New(r.t.Context(), r, r.reader(), specs, Options{Logger: r.said.Logger()})
	require.NoError(r.t, err)
	for _, t := range r.capture.tables {
		t.limits = r.limits
	}
}

// start starts the service, and returns the events of its first scan.
func (r *rig) start() []string {
	r.t.Helper()
	r.open()
	return r.changes()
}

func (r *rig) table() *table  { return r.capture.tables[0] }
func (r *rig) status() Status { return r.capture.Status()[0] }

// round does what Run does after a wake-up.
func (r *rig) round() Status {
	r.capture.scanOnce(r.t.Context(), everyTable)
	return r.status()
}

// run runs the capture until the returned function is called.
func (r *rig) run() (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	ended := make(chan error, 1)
	go func() { ended <- r.capture.Run(ctx) }()
	return func() {
		cancel()
		require.NoError(r.t, testkit.Receive(r.t, ended))
	}
}

func (r *rig) eventually(condition func() bool) {
	r.t.Helper()
	require.Eventually(r.t, condition, testkit.Limit, 2*time.Millisecond)
}

func (r *rig) stored() capturestate.Table {
	t, err := capturestate.Find(r.t.Context(), r.db.Reader(), r.spec.Table)
	require.NoError(r.t, err)
	return t
}

// event is a captured event as a receiver reads it.
type event struct {
	id, kind, payload          string
	Key, Before, After, Lookup map[string]json.RawMessage
	Changed                    []string
}

// events returns those that are new since the last call.
func (r *rig) events() []event {
	list, err := store.All(r.t.Context(), r.db.Reader(), func(rows *sql.Rows, e *event) error {
		if err := rows.Scan(&r.read, &e.id, &e.kind, &e.payload); err != nil {
			return err
		}
		e.kind = strings.TrimPrefix(e.kind, r.spec.Name()+".")
		return json.Unmarshal([]byte(e.payload), e)
	}, `SELECT position, aggregate_id, type, payload FROM outbox WHERE position > ? ORDER BY position`, r.read)
	require.NoError(r.t, err)
	return list
}

// scan runs statements and a round that must succeed, and returns the new events.
func (r *rig) scan(statements ...string) []event {
	r.t.Helper()
	for _, s := range statements {
		r.exec(s)
	}
	s := r.round()
	require.Equal(r.t, capturestate.Watching, s.State, s.Reason)
	return r.events()
}

// changes is scan, with each event as "updated 7".
func (r *rig) changes(statements ...string) (list []string) {
	r.t.Helper()
	for _, e := range r.scan(statements...) {
		list = append(list, e.kind+" "+e.id)
	}
	return list
}

// failAppend makes the nth Append from now on fail.
func (r *rig) failAppend(n int) {
	r.refuse = func() error {
		if n--; n == 0 {
			return errors.New("the disk is full")
		}
		return nil
	}
}

// atRead runs statements after the nth read from now on.
func (r *rig) atRead(n int, statements string) {
	r.afterRead = func() {
		if n--; n == 0 {
			r.exec(statements)
		}
	}
}
