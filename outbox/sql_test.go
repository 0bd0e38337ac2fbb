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
	db, log := open(t, store.Options{})
	_, err := add(t, db, log, event("1"))
	require.NoError(t, err)
	before := time.Now()
	require.NoError(t, exec(t, db, `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
		VALUES ('order', '1', 'Shipped', '{"by":"sql"}'), ('order', '2', 'Placed', '{}'), ('order', '1', 'Paid', '{}')`))
	rows, err := log.Read(t.Context(), 1, outbox.Page{})
	require.NoError(t, err)
	require.Len(t, rows, 3)
	require.Equal(t, []int64{2, 1, 3}, []int64{rows[0].AggregateVersion, rows[1].AggregateVersion, rows[2].AggregateVersion})
	require.Equal(t, `{"by":"sql"}`, string(rows[0].Payload))
	ids := map[string]bool{}
	for _, r := range rows {
		id, err := ulid.ParseStrict(r.EventID)
		require.NoError(t, err)
		require.WithinRange(t, ulid.Time(id.Time()), before.Add(-time.Second), time.Now().Add(time.Second))
		require.WithinRange(t, r.CreatedAt, before.Add(-time.Second), time.Now().Add(time.Second))
		ids[r.EventID] = true
	}
	require.Len(t, ids, 3)
}

// sqlEvent is an event as another program binds it; a nil field is left to its default.
type sqlEvent struct{ id, aggregate, typ, payload, headers, contentType any }

func (e sqlEvent) insert(t *testing.T, db *store.DB) error {
	t.Helper()
	if e.typ == nil {
		e.typ = "T"
	}
	if e.payload == nil {
		e.payload = "{}"
	}
	return exec(t, db, `INSERT INTO outbox_append (event_id, aggregate_type, aggregate_id, type, payload, headers, content_type) VALUES (?, 'a', ?, ?, ?, ?, ?)`,
		e.id, e.aggregate, e.typ, e.payload, e.headers, e.contentType)
}

// TestPlainSQLIsChecked: what no consumer could read is refused while its writer can
// still correct it, and what one can read is taken.
func TestPlainSQLIsChecked(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	notBefore := func(s string) sqlEvent { return sqlEvent{aggregate: "1", headers: `{"not_before":"` + s + `"}`} }
	supersedes := func(s string) sqlEvent { return sqlEvent{aggregate: "1", headers: `{"outlog_supersedes":"` + s + `"}`} }
	year := time.Now().Year() + 1
	for want, events := range map[string][]sqlEvent{
		"": {{aggregate: "1"}, {aggregate: "1", headers: ""}, {aggregate: "1", headers: "{}"}, {aggregate: "1", headers: "null"},
			{aggregate: "1", headers: `{"a":"b","c":null}`}, notBefore(""), notBefore(fmt.Sprint(year, "-01-10T00:00:00Z")),
			notBefore(fmt.Sprint(year, "-01-10T23:59:59.123456789+05:30")), {aggregate: "Müller 5° 日本 🎈"},
			{aggregate: "1", payload: `{"a":"Müller 5° «日本» \uffff"}`}, {aggregate: "1", payload: []byte{0xff, 0}, contentType: "image/png"},
			supersedes("2026-01-10T00:00:00.123+01:00"), {aggregate: "1", payload: "not JSON"}, {aggregate: "1", id: "01JZZZZZZZZZZZZZZZZZZZZZZZ"}},
		"headers must be a JSON object of strings": {{aggregate: "1", headers: "not json"}, {aggregate: "1", headers: "[]"}, {aggregate: "1", headers: 5},
			{aggregate: "1", headers: `{"correlation_id":42}`}, {aggregate: "1", headers: `{"a":{}}`}, {aggregate: "1", headers: `{"a":"b"`}},
		"not_before must be a time": {notBefore("soon"), notBefore("2026-01-10"), notBefore("2026-01-10 00:00:00"), notBefore("2026-01-10T00:00:00"),
			notBefore("2026-02-30T00:00:00Z"), notBefore("2026-01-10T24:00:00Z"), notBefore("2026-01-10T00:00Z"), notBefore("2026-01-10T00:00:00 Z")},
		"outlog_supersedes must be the current time": {supersedes(""), supersedes("true"), supersedes("now"), supersedes("2026-01-10 00:00:00"), supersedes("2026-01-10T00:00:00.123")},
		"event_id must be a ULID": {{aggregate: "1", id: strings.Repeat("Z", 26)}, {aggregate: "1", id: "8" + strings.Repeat("0", 25)}, {aggregate: "1", id: "01J"},
			{aggregate: "1", id: "01jzzzzzzzzzzzzzzzzzzzzzzz"}, {aggregate: "1", id: ""}},
		"more than an hour in the future": {{aggregate: "1", id: "7" + strings.Repeat("Z", 25)}, {aggregate: "1", id: ulid.MustNew(ulid.Timestamp(time.Now().Add(2*time.Hour)), nil).String()}},
		"a number as aggregate_id must":   {{aggregate: 5.5}, {aggregate: 1e17}, {aggregate: -9007199254740992.0}},
	} {
		for _, e := range events {
			err := e.insert(t, db)
			if want == "" {
				require.NoError(t, err, "%q", e)
			} else {
				require.ErrorContains(t, err, want, "%q", e)
				require.True(t, store.IsConstraint(err))
			}
		}
	}
	rows, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	for _, r := range rows {
		_, err := r.Headers()
		require.NoError(t, err)
		_, err = r.NotBefore()
		require.NoError(t, err)
	}
}

// TestNumericAggregateIDIsTheSameForAllDrivers: some bind 5 as a real number, some as text.
func TestNumericAggregateIDIsTheSameForAllDrivers(t *testing.T) {
	db, log := open(t, store.Options{})
	for _, id := range []any{5, 5.0, "5", int64(9007199254740991), 9007199254740991.0, math.Copysign(0, -1), 0} {
		require.NoError(t, sqlEvent{aggregate: id}.insert(t, db))
	}
	rows, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	var got []string
	for _, r := range rows {
		got = append(got, fmt.Sprint(r.AggregateID, "/", r.AggregateVersion))
	}
	require.Equal(t, []string{"5/1", "5/2", "5/3", "9007199254740991/1", "9007199254740991/2", "0/1", "0/2"}, got)
}

// TestPlainSQLInUTF16: a log that is in such a file already takes payloads as bytes;
// text would be stored as UTF-16, which no consumer reads.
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
		up, _, _ := strings.Cut(read(t, file), "-- +goose Down")
		_, err = db.Exec(up)
		require.NoError(t, err)
	}
	const insert = `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', '1', 'Placed', ?)`
	_, err = db.Exec(insert, `{"n":1}`)
	require.ErrorContains(t, err, "UTF-16")
	_, err = db.Exec(insert, []byte(`{"n":1}`))
	require.NoError(t, err)
}

func read(t *testing.T, name string) string {
	b, err := os.ReadFile(name)
	require.NoError(t, err)
	return string(b)
}
