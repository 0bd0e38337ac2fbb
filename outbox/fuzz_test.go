package outbox_test

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

// FuzzAppend: any event is refused with a typed error, or stored and read back
// byte for byte; and the log is intact either way.
//
//	go test ./outbox -run - -fuzz FuzzAppend -fuzztime 20s
func FuzzAppend(f *testing.F) {
	f.Add("order", "1", "Placed", "application/json", []byte(`{"a":1}`), "k", "v", int64(0), 1)
	f.Add("", "a\x00b", "x\r\ny", "text/plain", []byte{0xff, 0}, "", "\xff", int64(-1), -5)
	f.Add("a.b *>", "🎈 é", "%", "application/x+json;q=1", []byte(`nope`), "CE-ID", "ü\r\n", int64(1), 1_000_001)
	f.Add("order", "1", "P", "x", []byte(nil), "a", "b", int64(1<<62), 0)

	db, err := store.Open(f.Context(), store.Options{Path: filepath.Join(f.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(f, err)
	f.Cleanup(func() { require.NoError(f, db.Close()) })
	log, err := outbox.Open(f.Context(), db)
	require.NoError(f, err)
	fixture := &logFixture{db: db, log: log}

	f.Fuzz(func(t *testing.T, aggregateType, aggregateID, eventType, contentType string, payload []byte,
		headerName, headerValue string, version int64, schemaVersion int,
	) {
		e := outbox.Event{
			AggregateType: aggregateType,
			AggregateID:   aggregateID,
			Type:          eventType,
			ContentType:   contentType,
			Payload:       payload,
			Headers:       map[string]string{headerName: headerValue},
			Version:       version,
			SchemaVersion: schemaVersion,
		}
		headBefore := fixture.head(t)

		appended, err := fixture.tryAppend(t, e)

		headAfter := fixture.head(t)
		if err != nil {
			isTyped := errors.Is(err, outbox.ErrInvalidEvent) || errors.Is(err, outbox.ErrVersionConflict)
			require.True(t, isTyped, "untyped error: %v", err)
			require.Equal(t, headBefore, headAfter, "a refused event must leave nothing")
			return
		}

		record := fixture.get(t, appended[0].ID)
		require.Equal(t, aggregateType, record.AggregateType)
		require.Equal(t, aggregateID, record.AggregateID)
		require.Equal(t, eventType, record.Type)
		require.Equal(t, string(payload), string(record.Payload))
		require.Equal(t, e.Headers, headersOf(t, record))

		history, err := log.Aggregate(t.Context(), record.Aggregate())
		require.NoError(t, err)
		require.Len(t, history, int(appended[0].Version))
	})
}
