package appfile_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/appfile"
	"outlog/internal/run/intake"
)

// readRows returns the rows of the fixture's file.
func (fixture *appFixture) readRows(o appfile.Options) []intake.Row {
	fixture.t.Helper()
	f := fixture.newFile(o)
	b, err := f.Read(fixture.t.Context(), 1)
	require.NoError(fixture.t, err)
	require.NoError(fixture.t, f.Close())
	return b.Rows
}

// TestCreatedAtFormats: each common form is understood, and only the first ones go into the id.
func TestCreatedAtFormats(t *testing.T) {
	fixture := newAppFixture(t, strings.Replace(ddl, "created_at TEXT", "created_at", 1))
	inID := []any{"2026-03-04 05:06:00", "2026-03-04T06:06:00.000+01:00", 1772600760, 1772600760000.0}
	others := []any{"2026-03-04 05:06:00.000000000 +0000 UTC m=+11.313890570", "2026-03-04 06:06:00 +0100 CET", "2026-03-04 05:06:00 +0000", "2026-03-04 05:06:00 UTC",
		"2026-03-04T05:06:00+0000", "2026-03-04T05:06", "2026-03-04T05:06Z", "2026-03-04 07:06:00+02", "Wed, 04 Mar 2026 05:06:00 GMT",
		2461103.7125, "2461103.7125", int64(1772600760000000000), []byte("2026-03-04 05:06:00")}
	all := append(inID, others...)
	for _, at := range append(all, "last Tuesday") {
		fixture.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, created_at) VALUES ('order', 1, 'T', '{}', ?)`, at)
	}
	rows := fixture.readRows(appfile.Options{})
	for i, at := range all {
		require.Equal(t, time.Date(2026, 3, 4, 5, 6, 0, 0, time.UTC), rows[i].CreatedAt, "%v", at)
		require.Equal(t, i >= len(inID), rows[i].IDTime.IsZero(), "%v", at)
		require.Empty(t, rows[i].Remark)
	}
	require.Contains(t, rows[len(all)].Remark, "created_at")
}

// TestColumnsAsPeopleHaveThem: constants, generated columns, BLOB ids, an id without a default and
// PHP's empty headers are read; a row that SQLite cannot compute does not hide the next one.
func TestColumnsAsPeopleHaveThem(t *testing.T) {
	fixture := newAppFixture(t, `CREATE TABLE messages (n INTEGER PRIMARY KEY AUTOINCREMENT, uuid TEXT, owner BLOB, payload BLOB, meta TEXT, headers TEXT);
		INSERT INTO messages (uuid, owner, payload, meta, headers) VALUES ('a', x'00ff', '{}', '{"name":"Placed"}', '[]'), ('b', 1, '{}', '{', NULL), ('c', 1, '{}', '{"name":"Paid"}', NULL);
		ALTER TABLE messages ADD COLUMN type TEXT AS (json_extract(meta, '$.name'))`)
	rows := fixture.readRows(appfile.Options{Table: "messages", Columns: map[string]string{"event_id": "uuid", "aggregate_id": "owner", "aggregate_type": "'Ada's order'"}})
	require.Len(t, rows, 3)
	e := rows[0].Event
	require.Equal(t, []string{"Ada's order", "00ff", "Placed", ""}, []string{e.AggregateType, e.AggregateID, e.Type, rows[0].Invalid})
	require.Empty(t, e.Headers)
	require.Contains(t, rows[1].Invalid, "malformed JSON")
	require.Equal(t, "Paid", rows[2].Event.Type)
}

// TestReadIsBounded: a read ends after 2 MiB, and no value that is too large for an event.
func TestReadIsBounded(t *testing.T) {
	t.Parallel()
	fixture := newAppFixture(t, ddl, `ALTER TABLE outbox ADD COLUMN headers`)
	fixture.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers) VALUES ('order', 1, 'T', '{}', zeroblob(1000000)), ('order', 1, 'T', hex(zeroblob(500000)), NULL)`)
	for range 20 {
		fixture.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', 1, 'T', zeroblob(700 * 1024))`)
	}
	rows := fixture.readRows(appfile.Options{})
	require.Len(t, rows, 2+3)
	require.Equal(t, "headers has 1000000 bytes, the limit is 16384", rows[0].Invalid)
	require.Equal(t, "payload has 1000000 bytes, the limit is 786432", rows[1].Invalid)
	require.Empty(t, rows[1].Event.Payload)
}
