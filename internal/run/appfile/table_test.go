package appfile_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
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
			fixture := newAppFixture(t, c.ddl)
			err := fixture.intake(intake.Options{}).Check(t.Context())
			require.ErrorIs(t, err, appfile.ErrTable)
			require.ErrorContains(t, err, c.says)
		})
	}
}

// TestFileWithALog: a file that outlog keeps its log in needs no intake.
func TestFileWithALog(t *testing.T) {
	fixture := newAppFixture(t)
	f, err := appfile.New(appfile.Options{Path: fixture.db.Path()})
	require.NoError(t, err)
	in, err := intake.New(fixture.db, fixture.log.Engine(), f, intake.Options{})
	require.NoError(t, err)
	err = in.Check(t.Context())
	require.ErrorIs(t, err, appfile.ErrContainsLog)
	require.ErrorContains(t, err, "outlog serve")
}

// TestCustomTableAndColumnNames: an outbox that was there before is read by its own names.
func TestCustomTableAndColumnNames(t *testing.T) {
	fixture := newAppFixture(t, `CREATE TABLE "domain events" (seq INTEGER PRIMARY KEY AUTOINCREMENT, "order" INT, kind TEXT, name TEXT, body BLOB, uuid TEXT NOT NULL, meta TEXT)`)
	o := appfile.Options{Table: "domain events", Columns: map[string]string{
		"aggregate_id": "order", "aggregate_type": "kind", "type": "name", "payload": "body", "event_id": "uuid", "headers": "meta"}}
	in, err := intake.New(fixture.db, fixture.log.Engine(), fixture.newFile(o), intake.Options{Remove: new(false)})
	require.NoError(t, err)
	fixture.run(in)
	fixture.exec(`INSERT INTO "domain events" ("order", kind, name, body, uuid, meta) VALUES (42, 'order', 'OrderPlaced', x'7b7d', 'u-1', '{"correlation_id":"c","n":9007199254740993}')`)
	fixture.eventually(func() bool { return in.Status().Imported == 1 }, "the row is taken")
	var id, headers string
	require.NoError(t, fixture.db.Reader().QueryRow(`SELECT aggregate_id, headers FROM outbox`).Scan(&id, &headers))
	require.Equal(t, "42", id)
	require.JSONEq(t, `{"correlation_id":"c","n":"9007199254740993","source_event_id":"u-1","source_row":"1"}`, headers)

	_, err = appfile.New(appfile.Options{Path: fixture.path, Columns: map[string]string{"aggregat_id": "x"}})
	require.ErrorIs(t, err, appfile.ErrInvalidOption)
}

// TestWaitsForTheFile: a file that is not there is waited for and never made; neither is
// the table.
func TestWaitsForTheFile(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t)
	fixture.disconnect()
	require.NoError(t, os.Remove(fixture.path))
	in := fixture.intake(intake.Options{From: intake.Now})
	require.NoError(t, in.Check(t.Context()), "it may come")
	fixture.run(in)
	fixture.eventually(func() bool { return in.Status().State == intake.Waiting }, "it waits")
	require.Contains(t, in.Status().Reason, "no file "+fixture.path)
	require.False(t, exists(fixture.path))

	fixture.connect()
	fixture.exec(`CREATE TABLE orders (id INTEGER PRIMARY KEY)`)
	fixture.eventually(func() bool { return strings.Contains(in.Status().Reason, "outlog init") }, "it says what is missing")
	fixture.exec(ddl)
	fixture.insertEvent(1, `{}`)
	fixture.eventually(func() bool { return in.Status().Imported == 1 }, "all rows of a file that came later are new")
	fixture.eventually(func() bool { return in.Status().State == intake.Following }, "it no longer waits")
}

// TestOneReaderPerFile: a second intake is refused, whatever name leads to the file and
// wherever its log is.
func TestOneReaderPerFile(t *testing.T) {
	fixture := newAppFixture(t)
	in := fixture.intake(intake.Options{})
	stop := fixture.run(in)
	fixture.insertEvent(1, `{}`)
	fixture.eventually(func() bool { return in.Status().Imported == 1 }, "the first reads")
	other := filepath.Join(t.TempDir(), "hard link.db")
	require.NoError(t, os.Link(fixture.path, other))
	f, err := appfile.New(appfile.Options{Path: other})
	require.NoError(t, err)
	_, err = f.Read(t.Context(), 1)
	require.ErrorIs(t, err, appfile.ErrOwned)
	stop()
	f = fixture.newFile(appfile.Options{})
	_, err = f.Read(t.Context(), 1)
	require.NoError(t, err, "the first has let go")
	require.NoError(t, f.Close())
}
