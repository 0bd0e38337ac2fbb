package outbox_test

import (
	"database/sql"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// TestAppendByPlainSQL appends through the view, as another program does.
func TestAppendByPlainSQL(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	f.append(t, orderPlaced("1"))
	before := time.Now()

	f.exec(t, `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
		VALUES ('order', '1', 'Shipped', '{"by":"sql"}'), ('order', '2', 'Placed', '{}'), ('order', '1', 'Paid', '{}')`)

	rows, err := f.log.Read(t.Context(), 1, outbox.Page{})
	require.NoError(t, err)
	require.Len(t, rows, 3)
	for i, wantVersion := range []int64{2, 1, 3} {
		require.Equal(t, wantVersion, rows[i].AggregateVersion)
	}
	require.Equal(t, `{"by":"sql"}`, string(rows[0].Payload))

	ids := map[string]bool{}
	for _, record := range rows {
		id, err := ulid.ParseStrict(record.EventID)
		require.NoError(t, err)
		require.WithinRange(t, ulid.Time(id.Time()), before.Add(-time.Second), time.Now().Add(time.Second))
		require.WithinRange(t, record.CreatedAt, before.Add(-time.Second), time.Now().Add(time.Second))
		ids[record.EventID] = true
	}
	require.Len(t, ids, 3)
}

// sqlEvent is an event as another program binds it; a nil field is left to its default.
type sqlEvent struct{ id, aggregate, typ, payload, headers, contentType any }

func (f *logFixture) tryAppendBySQL(t *testing.T, e sqlEvent) error {
	if e.aggregate == nil {
		e.aggregate = "1"
	}
	if e.typ == nil {
		e.typ = "T"
	}
	if e.payload == nil {
		e.payload = "{}"
	}

	return f.tryExec(t, `
		INSERT INTO outbox_append (event_id, aggregate_type, aggregate_id, type, payload, headers, content_type)
		VALUES (?, 'a', ?, ?, ?, ?, ?)`,
		e.id, e.aggregate, e.typ, e.payload, e.headers, e.contentType)
}

// The view refuses an event that no consumer could read, while its writer can still correct it.
func TestPlainSQLIsChecked(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	notBefore := func(value string) sqlEvent { return sqlEvent{headers: `{"not_before":"` + value + `"}`} }
	supersedes := func(value string) sqlEvent { return sqlEvent{headers: `{"outlog_supersedes":"` + value + `"}`} }
	nextYear := time.Now().Year() + 1

	for name, e := range map[string]sqlEvent{
		"defaults":               {},
		"headers as empty text":  {headers: ""},
		"empty headers":          {headers: "{}"},
		"null headers":           {headers: "null"},
		"a null header":          {headers: `{"a":"b","c":null}`},
		"empty not_before":       notBefore(""),
		"not_before in UTC":      notBefore(fmt.Sprint(nextYear, "-01-10T00:00:00Z")),
		"not_before with a zone": notBefore(fmt.Sprint(nextYear, "-01-10T23:59:59.123456789+05:30")),
		"supersedes with a zone": supersedes("2026-01-10T00:00:00.123+01:00"),
		"Unicode aggregate":      {aggregate: "Müller 5° 日本 🎈"},
		"Unicode payload":        {payload: `{"a":"Müller 5° «日本» \uffff"}`},
		"binary payload":         {payload: []byte{0xff, 0}, contentType: "image/png"},
		"text payload":           {payload: "not JSON"},
		"explicit id":            {id: "01JZZZZZZZZZZZZZZZZZZZZZZZ"},
	} {
		t.Run("accepts "+name, func(t *testing.T) {
			require.NoError(t, f.tryAppendBySQL(t, e))
		})
	}

	for wantError, events := range map[string][]sqlEvent{
		"headers must be a JSON object of strings": {
			{headers: "not json"},
			{headers: "[]"},
			{headers: 5},
			{headers: `{"correlation_id":42}`},
			{headers: `{"a":{}}`},
			{headers: `{"a":"b"`},
		},
		"not_before must be a time": {
			notBefore("soon"),
			notBefore("2026-01-10"),
			notBefore("2026-01-10 00:00:00"),
			notBefore("2026-01-10T00:00:00"),
			notBefore("2026-02-30T00:00:00Z"),
			notBefore("2026-01-10T24:00:00Z"),
			notBefore("2026-01-10T00:00Z"),
			notBefore("2026-01-10T00:00:00 Z"),
		},
		"outlog_supersedes must be the current time": {
			supersedes(""),
			supersedes("true"),
			supersedes("now"),
			supersedes("2026-01-10 00:00:00"),
			supersedes("2026-01-10T00:00:00.123"),
		},
		"event_id must be a ULID": {
			{id: strings.Repeat("Z", 26)},
			{id: "8" + strings.Repeat("0", 25)},
			{id: "01J"},
			{id: "01jzzzzzzzzzzzzzzzzzzzzzzz"},
			{id: ""},
		},
		"more than an hour in the future": {
			{id: "7" + strings.Repeat("Z", 25)},
			{id: newIDAt(time.Now().Add(2 * time.Hour))},
		},
		"a number as aggregate_id must": {
			{aggregate: 5.5},
			{aggregate: 1e17},
			{aggregate: -9007199254740992.0},
		},
	} {
		t.Run(wantError, func(t *testing.T) {
			for _, e := range events {
				err := f.tryAppendBySQL(t, e)

				require.ErrorContains(t, err, wantError, "%q", e)
				require.True(t, store.IsConstraint(err))
			}
		})
	}

	// Every accepted event is readable.
	for _, record := range f.readAll(t) {
		_, err := record.Headers()
		require.NoError(t, err)
		_, err = record.NotBefore()
		require.NoError(t, err)
	}
}

// Some drivers bind 5 as a real number, and some as text.
func TestNumericAggregateIDIsTheSameForAllDrivers(t *testing.T) {
	f := newLogFixture(t, store.Options{})

	for _, id := range []any{5, 5.0, "5", int64(9007199254740991), 9007199254740991.0, math.Copysign(0, -1), 0} {
		require.NoError(t, f.tryAppendBySQL(t, sqlEvent{aggregate: id}))
	}

	rows := f.readAll(t)
	var got []string
	for _, record := range rows {
		got = append(got, fmt.Sprint(record.AggregateID, "/", record.AggregateVersion))
	}
	require.Equal(t, []string{"5/1", "5/2", "5/3", "9007199254740991/1", "9007199254740991/2", "0/1", "0/2"}, got)
}

// In a UTF-16 database, a payload must be bytes. Text would be stored as UTF-16, which no consumer reads.
func TestPlainSQLInUTF16(t *testing.T) {
	schema, err := filepath.Glob("../store/migrations/*.sql")
	require.NoError(t, err)
	db, err := sql.Open("sqlite", filepath.Join(t.TempDir(), "app.db"))
	require.NoError(t, err)
	defer db.Close()
	db.SetMaxOpenConns(1)
	_, err = db.Exec(`PRAGMA encoding = 'UTF-16'`)
	require.NoError(t, err)
	for _, file := range schema {
		migration, err := os.ReadFile(file)
		require.NoError(t, err)
		up, _, _ := strings.Cut(string(migration), "-- +goose Down")
		_, err = db.Exec(up)
		require.NoError(t, err)
	}
	const insert = `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
		VALUES ('order', '1', 'Placed', ?)`

	_, err = db.Exec(insert, `{"n":1}`)
	require.ErrorContains(t, err, "UTF-16")

	_, err = db.Exec(insert, []byte(`{"n":1}`))
	require.NoError(t, err)
}
