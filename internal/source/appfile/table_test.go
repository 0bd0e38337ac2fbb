package appfile_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/source/appfile"
	"outlog/internal/source/intake"
)

const outboxOf = `(id INTEGER PRIMARY KEY AUTOINCREMENT, aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT, event_id TEXT DEFAULT (lower(hex(randomblob(16)))))`

// TestUnusableTablesAreRefused: a table that would lose events is refused, with what to do about it.
func TestUnusableTablesAreRefused(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ ddl, says string }{
		"no AUTOINCREMENT":  {strings.Replace("CREATE TABLE outbox "+outboxOf, "AUTOINCREMENT", "/* AUTOINCREMENT */", 1), "without AUTOINCREMENT"},
		"text key":          {strings.Replace("CREATE TABLE outbox "+outboxOf, "id INTEGER PRIMARY KEY AUTOINCREMENT", "id TEXT PRIMARY KEY", 1), "of type TEXT"},
		"no event_id":       {strings.Replace("CREATE TABLE outbox "+outboxOf, ", event_id TEXT DEFAULT (lower(hex(randomblob(16))))", "", 1), "no column event_id"},
		"the same event_id": {strings.Replace("CREATE TABLE outbox "+outboxOf, "(lower(hex(randomblob(16))))", "'lower(hex(randomblob(16)))'", 1), "the same identity"},
		"a view":            {"CREATE VIEW outbox AS SELECT 1 AS id", "is a view"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, c.ddl)
			err := r.intake(intake.Options{}).Check(t.Context())
			require.ErrorIs(t, err, appfile.ErrTable)
			require.ErrorContains(t, err, c.says)
		})
	}
}

// TestFileWithALog: a file that outlog keeps its log in needs no intake.
func TestFileWithALog(t *testing.T) {
	r := newRig(t)
	f, err := appfile.New(appfile.Options{Path: r.db.Path()})
	require.NoError(t, err)
	in, err := intake.New(r.db, r.log, f, intake.Options{})
	require.NoError(t, err)
	err = in.Check(t.Context())
	require.ErrorIs(t, err, appfile.ErrContainsLog)
	require.ErrorContains(t, err, "outlog serve")
}

// TestCustomTableAndColumnNames: an outbox that was there before is read by its own names.
func TestCustomTableAndColumnNames(t *testing.T) {
	r := newRig(t, `CREATE TABLE "domain events" (seq INTEGER PRIMARY KEY AUTOINCREMENT, "order" INT, kind TEXT, name TEXT, body BLOB, uuid TEXT NOT NULL, meta TEXT)`)
	o := appfile.Options{Table: "domain events", Columns: map[string]string{
		"aggregate_id": "order", "aggregate_type": "kind", "type": "name", "payload": "body", "event_id": "uuid", "headers": "meta"}}
	in, err := intake.New(r.db, r.log, r.file(o), intake.Options{Remove: new(false)})
	require.NoError(t, err)
	r.run(in)
	r.exec(`INSERT INTO "domain events" ("order", kind, name, body, uuid, meta) VALUES (42, 'order', 'OrderPlaced', x'7b7d', 'u-1', '{"correlation_id":"c","n":9007199254740993}')`)
	r.eventually(func() bool { return in.Status().Imported == 1 }, "the row is taken")
	var id, headers string
	require.NoError(t, r.db.Reader().QueryRow(`SELECT aggregate_id, headers FROM outbox`).Scan(&id, &headers))
	require.Equal(t, "42", id)
	require.JSONEq(t, `{"correlation_id":"c","n":"9007199254740993","source_event_id":"u-1","source_row":"1"}`, headers)

	_, err = appfile.New(appfile.Options{Path: r.path, Columns: map[string]string{"aggregat_id": "x"}})
	require.ErrorIs(t, err, appfile.ErrInvalidOption)
}

// TestWaitsForTheFile: a file that is not there is waited for and never made; neither is
// the table.
func TestWaitsForTheFile(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.disconnect()
	require.NoError(t, os.Remove(r.path))
	in := r.intake(intake.Options{From: intake.Now})
	require.NoError(t, in.Check(t.Context()), "it may come")
	r.run(in)
	r.eventually(func() bool { return in.Status().State == intake.Waiting }, "it waits")
	require.Contains(t, in.Status().Reason, "no file "+r.path)
	require.False(t, exists(r.path))

	r.connect()
	r.exec(`CREATE TABLE orders (id INTEGER PRIMARY KEY)`)
	r.eventually(func() bool { return strings.Contains(in.Status().Reason, "outlog init") }, "it says what is missing")
	r.exec(ddl)
	r.order(1, `{}`)
	r.eventually(func() bool { return in.Status().Imported == 1 }, "all rows of a file that came later are new")
	r.eventually(func() bool { return in.Status().State == intake.Following }, "it no longer waits")
}

// TestOneReaderPerFile: a second intake is refused, whatever name leads to the file and
// wherever its log is.
func TestOneReaderPerFile(t *testing.T) {
	r := newRig(t)
	in := r.intake(intake.Options{})
	stop := r.run(in)
	r.order(1, `{}`)
	r.eventually(func() bool { return in.Status().Imported == 1 }, "the first reads")
	other := filepath.Join(t.TempDir(), "hard link.db")
	require.NoError(t, os.Link(r.path, other))
	f, err := appfile.New(appfile.Options{Path: other})
	require.NoError(t, err)
	_, err = f.Read(t.Context(), 1)
	require.ErrorIs(t, err, appfile.ErrOwned)
	stop()
	f = r.file(appfile.Options{})
	_, err = f.Read(t.Context(), 1)
	require.NoError(t, err, "the first has let go")
	require.NoError(t, f.Close())
}
