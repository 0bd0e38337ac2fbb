package outbox_test

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

func TestAppendAndRead(t *testing.T) {
	now := time.Date(2026, 1, 2, 3, 4, 5, 678901000, time.FixedZone("Asia/Kolkata", 19800))
	f := newLogFixture(t, store.Options{Now: func() time.Time { return now }})
	unusual := outbox.Event{
		AggregateType: "order",
		AggregateID:   "o 1.*>é",
		Type:          "Placed",
		SchemaVersion: 3,
		ContentType:   "text/plain",
		Payload:       []byte("not json \x00\xff"),
		Headers:       map[string]string{"traceparent": "00-é-01", "a": "b\r\nc"},
	}
	appended := f.append(t, orderPlaced("x"), unusual, orderPlaced("x"))

	t.Run("positions count in the log, and versions in the aggregate", func(t *testing.T) {
		for i, wantVersion := range []int64{1, 1, 2} {
			require.EqualValues(t, i+1, appended[i].Position)
			require.Equal(t, wantVersion, appended[i].Version)
		}
		require.EqualValues(t, 3, f.head(t))
	})

	t.Run("Read returns every field unchanged", func(t *testing.T) {
		rows, err := f.log.Read(t.Context(), 1, outbox.Page{Rows: 1})

		require.NoError(t, err)
		require.Len(t, rows, 1)
		want := outbox.Record{
			Position:         2,
			EventID:          appended[1].ID,
			AggregateType:    "order",
			AggregateID:      "o 1.*>é",
			AggregateVersion: 1,
			Type:             "Placed",
			SchemaVersion:    3,
			ContentType:      "text/plain",
			Payload:          unusual.Payload,
			RawHeaders:       rows[0].RawHeaders,
			CreatedAt:        now.UTC(),
		}
		require.Equal(t, want, rows[0])
		require.Equal(t, unusual.Headers, headersOf(t, rows[0]))
	})

	t.Run("Aggregate returns linked events, as Get does", func(t *testing.T) {
		history := f.orderHistory(t, "x")

		require.Equal(t, []int64{1, 3}, positionsOf(history))
		require.Equal(t, int64(1), history[1].Previous)
		require.Equal(t, history[1], f.get(t, appended[2].ID))
	})

	t.Run("Get reports an unknown id", func(t *testing.T) {
		_, err := f.log.Get(t.Context(), "nothing")

		require.ErrorIs(t, err, outbox.ErrNotFound)
	})
}

func TestReadPages(t *testing.T) {
	const events, payloadBytes = 10, 100
	f := newLogFixture(t, store.Options{})
	for i := range events {
		f.append(t, outbox.Event{
			AggregateType: "a",
			AggregateID:   fmt.Sprint(i),
			Type:          "T",
			ContentType:   "x",
			Payload:       make([]byte, payloadBytes),
		})
	}

	for name, tc := range map[string]struct {
		after int64
		page  outbox.Page
		want  []int64
	}{
		"row limit":          {page: outbox.Page{Rows: 2}, want: []int64{1, 2}},
		"no limit":           {after: 8, want: []int64{9, 10}},
		"at the head":        {after: events, page: outbox.Page{Rows: 5}},
		"position limit":     {after: 3, page: outbox.Page{Through: 5}, want: []int64{4, 5}},
		"byte limit":         {page: outbox.Page{Bytes: 2.5 * payloadBytes}, want: []int64{1, 2, 3}},
		"at least one event": {page: outbox.Page{Bytes: 1}, want: []int64{1}},
	} {
		t.Run(name, func(t *testing.T) {
			rows, err := f.log.Read(t.Context(), tc.after, tc.page)

			require.NoError(t, err)
			require.Equal(t, tc.want, positionsOf(rows))
		})
	}
}

// TestAppendRefuses checks each limit from both sides. A refused event leaves
// the caller's transaction usable.
func TestAppendRefuses(t *testing.T) {
	t.Parallel()
	const maxErrorBytes = 400
	const maxPayloadBytes = outbox.MaxEventBytes - len("{}") // empty headers count too
	textOfLength := func(n int) string { return strings.Repeat("x", n) }

	for name, tc := range map[string]struct {
		edit        func(*outbox.Event)
		wantInvalid string // the field; empty if the event is accepted
	}{
		"plain": {edit: func(*outbox.Event) {}},
		"no aggregate type": {
			edit:        func(e *outbox.Event) { e.AggregateType = "" },
			wantInvalid: "AggregateType",
		},
		"no aggregate id": {
			edit:        func(e *outbox.Event) { e.AggregateID = "" },
			wantInvalid: "AggregateID",
		},
		"no type": {
			edit:        func(e *outbox.Event) { e.Type = "" },
			wantInvalid: "Type",
		},
		"longest type": {
			edit: func(e *outbox.Event) { e.Type = textOfLength(outbox.MaxNameBytes) },
		},
		"long type": {
			edit:        func(e *outbox.Event) { e.Type = textOfLength(outbox.MaxNameBytes + 1) },
			wantInvalid: "Type",
		},
		"longest id": {
			edit: func(e *outbox.Event) { e.AggregateID = textOfLength(outbox.MaxAggregateIDBytes) },
		},
		"long id": {
			edit:        func(e *outbox.Event) { e.AggregateID = textOfLength(outbox.MaxAggregateIDBytes + 1) },
			wantInvalid: "AggregateID",
		},
		"5000 characters": {
			edit:        func(e *outbox.Event) { e.AggregateID = textOfLength(5000) },
			wantInvalid: "AggregateID",
		},
		"subject characters": {
			edit: func(e *outbox.Event) { e.Type, e.AggregateType = "a.b *>", "🎈" },
		},
		"NUL": {
			edit:        func(e *outbox.Event) { e.AggregateID = "a\x00b" },
			wantInvalid: "AggregateID",
		},
		"CR/LF": {
			edit:        func(e *outbox.Event) { e.Type = "a\r\nb" },
			wantInvalid: "Type",
		},
		"not UTF-8": {
			edit:        func(e *outbox.Event) { e.AggregateID = "\xff" },
			wantInvalid: "AggregateID",
		},
		"negative version": {
			edit:        func(e *outbox.Event) { e.Version = -1 },
			wantInvalid: "Version",
		},
		"negative schema version": {
			edit:        func(e *outbox.Event) { e.SchemaVersion = -1 },
			wantInvalid: "SchemaVersion",
		},
		"not a ULID": {
			edit:        func(e *outbox.Event) { e.ID = "123" },
			wantInvalid: "ID",
		},
		"id of tomorrow": {
			edit:        func(e *outbox.Event) { e.ID = newIDAt(time.Now().Add(24 * time.Hour)) },
			wantInvalid: "ID",
		},
		"invalid JSON": {
			edit:        func(e *outbox.Event) { e.Payload = []byte(`{"a":`) },
			wantInvalid: "Payload",
		},
		"invalid +json": {
			edit: func(e *outbox.Event) {
				e.Payload, e.ContentType = []byte(`x`), "application/vnd.a+json; charset=utf-8"
			},
			wantInvalid: "Payload",
		},
		"JSON in Latin-1": {
			edit:        func(e *outbox.Event) { e.Payload = []byte("{\"a\":\"caf\xe9\"}") },
			wantInvalid: "Payload",
		},
		"C1 control": {
			edit:        func(e *outbox.Event) { e.AggregateID = "a\u0085b" },
			wantInvalid: "AggregateID",
		},
		"no media type": {
			edit:        func(e *outbox.Event) { e.Payload, e.ContentType = []byte(`x`), "text plain" },
			wantInvalid: "ContentType",
		},
		"half a media type": {
			edit:        func(e *outbox.Event) { e.Payload, e.ContentType = []byte(`x`), "text/" },
			wantInvalid: "ContentType",
		},
		"media type with parameters": {
			edit: func(e *outbox.Event) { e.Payload, e.ContentType = []byte(`x`), "text/csv; header=present" },
		},
		"other content": {
			edit: func(e *outbox.Event) { e.Payload, e.ContentType = []byte(`x`), "text/plain" },
		},
		"cannot be marshalled": {
			edit:        func(e *outbox.Event) { e.Data = func() {} },
			wantInvalid: "Data",
		},
		"nil payload": {
			edit:        func(e *outbox.Event) { e.Data, e.ContentType = nil, "text/plain" },
			wantInvalid: "Payload",
		},
		"empty payload": {
			edit: func(e *outbox.Event) { e.Payload, e.ContentType = []byte{}, "text/plain" },
		},
		"largest": {
			edit: func(e *outbox.Event) { e.Payload, e.ContentType = make([]byte, maxPayloadBytes), "b" },
		},
		"too large": {
			edit:        func(e *outbox.Event) { e.Payload, e.ContentType = make([]byte, maxPayloadBytes+1), "b" },
			wantInvalid: "Payload",
		},
		"headers count": {
			edit: func(e *outbox.Event) {
				e.Payload, e.ContentType = make([]byte, maxPayloadBytes), "b"
				e.Headers = map[string]string{"a": "b"}
			},
			wantInvalid: "Payload",
		},
		"large headers": {
			edit:        func(e *outbox.Event) { e.Headers = map[string]string{"a": textOfLength(outbox.MaxHeaderBytes)} },
			wantInvalid: "Headers",
		},
		"header without name": {
			edit:        func(e *outbox.Event) { e.Headers = map[string]string{"": "x"} },
			wantInvalid: "Headers",
		},
		"header not UTF-8": {
			edit:        func(e *outbox.Event) { e.Headers = map[string]string{"a": "\xff"} },
			wantInvalid: "Headers",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
			e := orderPlaced("1")
			tc.edit(&e)

			var appendErr error
			require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
				_, appendErr = f.log.Append(t.Context(), tx, e)
				_, err := f.log.Append(t.Context(), tx, orderPlaced("2"))
				return err
			}))

			rows := f.readAll(t)
			require.Equal(t, "2", rows[len(rows)-1].AggregateID)
			if tc.wantInvalid == "" {
				require.NoError(t, appendErr)
				require.Len(t, rows, 2)
				return
			}

			var invalid *outbox.InvalidEventError
			require.ErrorAs(t, appendErr, &invalid)
			require.ErrorIs(t, appendErr, outbox.ErrInvalidEvent)
			require.Equal(t, tc.wantInvalid, invalid.Field)
			require.Less(t, len(appendErr.Error()), maxErrorBytes)
			require.Len(t, rows, 1)
		})
	}
}

func TestAppendSameID(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	older, newer := orderPlaced("1"), orderPlaced("2")
	older.ID, newer.ID = f.db.NewID(), f.db.NewID()
	storedNewer := f.append(t, newer)[0] // ids may arrive in any order
	storedOlder := f.append(t, older)[0]

	t.Run("the same event is a repeat", func(t *testing.T) {
		for range 2 {
			require.Equal(t, asRepeats(storedOlder, storedNewer), f.append(t, older, newer))
		}
	})

	t.Run("the case of the id is ignored", func(t *testing.T) {
		e := older
		e.ID = strings.ToLower(older.ID)

		require.Equal(t, asRepeats(storedOlder), f.append(t, e))
	})

	for field, edit := range map[string]func(*outbox.Event){
		"payload":   func(e *outbox.Event) { e.Payload = []byte(`{"n":2}`) },
		"type":      func(e *outbox.Event) { e.Type = "Other" },
		"header":    func(e *outbox.Event) { e.Headers = map[string]string{"a": "b"} },
		"aggregate": func(e *outbox.Event) { e.AggregateID = "3" },
		"version":   func(e *outbox.Event) { e.Version = 9 },
	} {
		t.Run("another "+field+" is a conflict", func(t *testing.T) {
			e := older
			edit(&e)

			_, err := f.tryAppend(t, e)

			require.ErrorIs(t, err, outbox.ErrEventConflict)
		})
	}

	require.Len(t, f.readAll(t), 2)
}

func TestRepeatIsRecognizedAfterTheClockIsSetBack(t *testing.T) {
	now := noon.Add(24 * time.Hour)
	f := newLogFixture(t, store.Options{Now: func() time.Time { return now }})
	e := orderPlaced("1")
	e.ID = newIDAt(now)
	first := f.append(t, e)

	now = noon
	again := f.append(t, e)

	require.Equal(t, asRepeats(first...), again)
}

func TestIDOfAPrunedEventIsRefused(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	e := orderPlaced("1")
	e.ID = f.db.NewID()
	f.append(t, e)
	f.pruneThrough(t, 1)

	_, err := f.tryAppend(t, e)

	require.ErrorIs(t, err, outbox.ErrEventTooOld)
}

func TestVersionsOutlivePruning(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	e := orderPlaced("1")
	f.append(t, e, e)
	f.pruneThrough(t, 2)

	e.Version = 1
	_, err := f.tryAppend(t, e)
	require.ErrorIs(t, err, outbox.ErrVersionConflict)
	require.ErrorContains(t, err, "order 1 is at version 2, the event says 1")

	e.Version = 3
	appended := f.append(t, e)
	require.Equal(t, int64(3), appended[0].Version)
}

func TestCutHistoryReturnsErrPruned(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	f.append(t, orderPlaced("cut"), orderPlaced("gone"), orderPlaced("cut"), orderPlaced("whole"))
	f.pruneThrough(t, 2)

	for _, tc := range []struct {
		orderID       string
		wantPositions []int64
		wantErr       error
	}{
		{orderID: "cut", wantPositions: []int64{3}, wantErr: outbox.ErrPruned},
		{orderID: "gone", wantErr: outbox.ErrPruned},
		{orderID: "whole", wantPositions: []int64{4}},
		{orderID: "unknown"},
	} {
		t.Run(tc.orderID, func(t *testing.T) {
			order := outbox.Aggregate{Type: "order", ID: tc.orderID}

			records, err := f.log.Aggregate(t.Context(), order)
			require.ErrorIs(t, err, tc.wantErr)
			require.Equal(t, tc.wantPositions, positionsOf(records))

			records, err = outbox.AggregateFrom(t.Context(), f.db.Reader(), order)
			require.ErrorIs(t, err, tc.wantErr)
			require.Equal(t, tc.wantPositions, positionsOf(records))
		})
	}
}

// TestSequenceOutlivesPruning prunes everything and loses SQLite's own
// sequence, as a copy of the tables into a new file does.
func TestSequenceOutlivesPruning(t *testing.T) {
	for name, statement := range map[string]string{
		"row gone": `DELETE FROM sqlite_sequence`,
		"set back": `UPDATE sqlite_sequence SET seq = 1`,
		"kept":     `SELECT 1`,
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnverifiedFixture(t)
			f.append(t, orderPlaced("1"), orderPlaced("2"), orderPlaced("3"))
			f.pruneThrough(t, 3)
			f.exec(t, statement)
			require.NoError(t, f.db.Close())

			f = newLogFixture(t, store.Options{Path: f.db.Path()})
			appended := f.append(t, orderPlaced("4"))

			require.Equal(t, int64(4), appended[0].Position)
		})
	}
}

// TestGuards tries to break the log with plain SQL, as another program might.
func TestGuards(t *testing.T) {
	t.Parallel()
	const (
		columns = `event_id, aggregate_type, aggregate_id, aggregate_version, previous_position, type, payload, created_at`

		insert            = `INSERT INTO outbox (` + columns + `) VALUES `
		replace           = `INSERT OR REPLACE INTO outbox (` + columns + `) VALUES `
		insertAtPosition  = `INSERT INTO outbox (` + columns + `, position) VALUES `
		replaceAtPosition = `INSERT OR REPLACE INTO outbox (` + columns + `, position) VALUES `
		insertIntoView    = `INSERT INTO outbox_append (event_id, aggregate_type, aggregate_id, type, payload) VALUES `
	)
	eventIDs := strings.NewReplacer(
		"NEW_ID", "'"+strings.Repeat("A", ulid.EncodedSize)+"'",
		"OTHER_ID", "'"+strings.Repeat("B", ulid.EncodedSize)+"'",
		"USED_ID", "(SELECT event_id FROM outbox LIMIT 1)",
	)

	for name, query := range map[string]string{
		"update":            `UPDATE outbox SET type = 'X'`,
		"update position":   `UPDATE outbox SET position = 99 WHERE position = 2`,
		"delete":            `DELETE FROM outbox WHERE position = 2`,
		"version gap":       insert + `(NEW_ID, 'order', '1', 3, 1, 'T', x'', 0)`,
		"version again":     insert + `(NEW_ID, 'order', '1', 1, 0, 'T', x'', 0)`,
		"gap, replace":      replace + `(NEW_ID, 'order', '1', 3, 1, 'T', x'', 0)`,
		"again, replace":    replace + `(NEW_ID, 'order', '1', 1, 0, 'T', x'', 0)`,
		"first follows":     insert + `(NEW_ID, 'order', 'new', 1, 1, 'T', x'', 0)`,
		"new one follows":   insert + `(NEW_ID, 'order', 'new', 2, 1, 'T', x'', 0)`,
		"wrong previous":    insert + `(NEW_ID, 'order', '1', 2, 2, 'T', x'', 0)`,
		"first is not 1":    insert + `(NEW_ID, 'order', 'new', 2, 0, 'T', x'', 0)`,
		"same id":           insert + `(USED_ID, 'order', 'new', 1, 0, 'T', x'', 0)`,
		"same id, replace":  replace + `(USED_ID, 'order', 'new', 1, 0, 'T', x'', 0)`,
		"same position":     replaceAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 2)`,
		"low position":      insertAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 1)`,
		"zero position":     insertAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 0)`,
		"negative position": insertAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, -5)`,
		"far position":      insertAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 9223372036854775807)`,
		"falling positions": insertAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 20),
			(OTHER_ID, 'order', 'newer', 1, 0, 'T', x'', 0, 10)`,
		"short id":       insert + `('A', 'order', 'new', 1, 0, 'T', x'', 0)`,
		"empty type":     insert + `(NEW_ID, 'order', 'new', 1, 0, '', x'', 0)`,
		"text where int": insert + `(NEW_ID, 'order', 'new', 'one', 0, 'T', x'', 0)`,
		"same new position": replaceAtPosition + `(NEW_ID, 'order', 'new', 1, 0, 'T', x'', 0, 3),
			(OTHER_ID, 'order', 'newer', 1, 0, 'T', x'', 0, 3)`,
		"view, no ULID": insertIntoView + `('$(reboot)AAAAAAAAAAAAAAAAA', 'order', 'n', 'T', '{}')`,
		"view, same id": insertIntoView + `(USED_ID, 'order', 'n', 'T', '{}')`,
		"view, empty": `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload)
			VALUES ('order', '', 'T', '{}')`,
	} {
		t.Run(name, func(t *testing.T) {
			f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
			f.append(t, orderPlaced("1"), orderPlaced("2"))
			before := f.readAll(t)

			err := f.tryExec(t, eventIDs.Replace(query))

			require.Error(t, err)
			require.True(t, store.IsConstraint(err), "%v", err)
			require.Equal(t, before, f.readAll(t))
		})
	}
}

func TestStatusView(t *testing.T) {
	const query = `
		SELECT position || ' ' || state || ' ' || coalesce(stream_seq, '-') || ' ' || coalesce(published_at, '-')
		FROM outbox_status ORDER BY position`
	f := newLogFixture(t, store.Options{})
	f.appendOrders(t, 6)
	f.exec(t, insertPublications+`(1, 2, 11, 12, 100), (4, 5, 13, 14, 200)`)
	f.exec(t, `UPDATE outlog_relay SET position = 5, stream_seq = 14`)
	f.exec(t, parkedAt("relay", "dead", 3))

	scan := func(rows *sql.Rows, line *string) error { return rows.Scan(line) }
	got, err := store.All(t.Context(), f.db.Reader(), scan, query)

	require.NoError(t, err)
	require.Equal(t, []string{
		"1 published 11 100",
		"2 published 12 100",
		"3 dead - -",
		"4 published 13 200",
		"5 published 14 200",
		"6 pending - -",
	}, got)
}

func TestCheckFindsRemovedEvents(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		removedPosition int
		wantDetail      string
	}{
		"first event of an aggregate":  {removedPosition: 1, wantDetail: "position 2"},
		"middle event of an aggregate": {removedPosition: 2, wantDetail: "position 4"},
		"only event of an aggregate":   {removedPosition: 3, wantDetail: "position 3"},
		"last event of an aggregate":   {removedPosition: 4, wantDetail: "position 4"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newUnverifiedFixture(t)
			defer f.db.Close()
			f.append(t, orderPlaced("1"), orderPlaced("1"), orderPlaced("2"), orderPlaced("1"))
			f.exec(t, `DROP TRIGGER outbox_no_delete`)
			f.exec(t, `DELETE FROM outbox WHERE position = ?`, tc.removedPosition)

			results, err := f.db.Verify(t.Context())

			require.NoError(t, err)
			result := results[len(results)-2]
			require.Equal(t, "contiguous versions", result.Name)
			require.False(t, result.OK)
			require.Contains(t, result.Detail, tc.wantDetail)
		})
	}
}

func TestEventWithCorruptHeadersIsStillRead(t *testing.T) {
	f := newLogFixture(t, store.Options{})
	f.exec(t, `
		INSERT INTO outbox (event_id, aggregate_type, aggregate_id, aggregate_version, previous_position,
			type, payload, headers, created_at)
		VALUES ('01JZZZZZZZZZZZZZZZZZZZZZZ1', 'a', '1', 1, 0, 'T', x'7b7d', '{broken', 0)`)

	rows := f.readAll(t)

	_, err := rows[0].Headers()
	var syntaxErr *json.SyntaxError
	require.ErrorAs(t, err, &syntaxErr)
}
