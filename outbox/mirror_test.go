package outbox_test

import (
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

const mirrored = "00000000000000aa"

func openMirror(t testing.TB) (*store.DB, *outbox.Log) {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "mirror.db")})
	require.NoError(t, err)
	log, err := outbox.OpenMirror(t.Context(), db, mirrored)
	require.NoError(t, err)
	verifyAtEnd(t, db)
	return db, log
}

// from is an event of the mirrored log.
func from(db *store.DB, position int64, aggregate string, version int64) outbox.Record {
	return outbox.Record{Position: position, EventID: db.NewID(), AggregateType: "order", AggregateID: aggregate, AggregateVersion: version,
		Type: "Placed", SchemaVersion: 2, ContentType: "text/plain", Payload: []byte("p"), RawHeaders: `{"a":"b"}`, CreatedAt: time.UnixMicro(42).UTC()}
}

func imports(t testing.TB, db *store.DB, log *outbox.Log, seq uint64, r outbox.Record) error {
	return db.Update(t.Context(), func(tx *store.Tx) error {
		return log.Import(t.Context(), tx, &r, outbox.Place{EventID: r.EventID, Seq: seq})
	})
}

// TestImport: a mirror holds what it is given, as it is given: positions with
// gaps, aggregates from their middle on, and events that come late.
func TestImport(t *testing.T) {
	db, log := openMirror(t)
	woken, unsubscribe := db.Subscribe()
	defer unsubscribe()
	events := []outbox.Record{from(db, 3_000_000, "a", 5), from(db, 3_000_004, "b", 2), from(db, 3_000_005, "a", 7), from(db, 3_000_003, "a", 6), from(db, 3_000_002, "b", 1)}
	for i, e := range events {
		require.NoError(t, imports(t, db, log, uint64(10+i), e))
	}
	testkit.Receive(t, woken)
	rows, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	want := []outbox.Record{events[0], events[4], events[3], events[1], events[2]}
	want[2].Previous, want[3].Previous, want[4].Previous = 3_000_000, 3_000_002, 3_000_003
	require.Equal(t, want, rows)
	history, err := log.Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "a"})
	require.NoError(t, err)
	require.Equal(t, []outbox.Record{want[0], want[2], want[4]}, history)
	require.ErrorContains(t, exec(t, db, `UPDATE outbox SET rowid = 7, previous_position = 0`), "append-only")
	place, _, err := log.Place(t.Context())
	require.NoError(t, err)
	require.Equal(t, outbox.Place{EventID: events[4].EventID, Seq: 14}, place)
	head, err := log.Head(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 3_000_005, head)
}

// TestMirrorRefuses: nothing but the stream adds to a mirror, and a database is
// a mirror of one log, or of none, for ever.
func TestMirrorRefuses(t *testing.T) {
	db, log := openMirror(t)
	require.NoError(t, imports(t, db, log, 1, from(db, 1, "a", 1)))
	_, err := add(t, db, log, event("a"))
	require.ErrorIs(t, err, outbox.ErrMirror)
	require.ErrorContains(t, err, "append to log "+mirrored)
	err = exec(t, db, `INSERT INTO outbox_append (aggregate_type, aggregate_id, type, payload) VALUES ('order', 'a', 'Placed', '{}')`)
	require.ErrorContains(t, err, "append to the log that it mirrors")

	_, err = outbox.OpenMirror(t.Context(), db, mirrored)
	require.NoError(t, err)
	_, err = outbox.OpenMirror(t.Context(), db, "00000000000000bb")
	require.ErrorIs(t, err, outbox.ErrMirror)
	_, err = outbox.Open(t.Context(), db)
	require.ErrorIs(t, err, outbox.ErrMirror)

	own, ownLog := open(t, store.Options{})
	_, err = add(t, own, ownLog, event("a"))
	require.NoError(t, err)
	_, err = outbox.OpenMirror(t.Context(), own, mirrored)
	require.ErrorIs(t, err, outbox.ErrMirror)
	_, err = add(t, own, ownLog, event("a"))
	require.NoError(t, err, "its log was touched")
}

// TestLateEventIsInTheNextPage: a follower that reads a part of the log again gets what
// has come into it since.
func TestLateEventIsInTheNextPage(t *testing.T) {
	db, log := openMirror(t)
	require.NoError(t, imports(t, db, log, 1, from(db, 1, "a", 1)))
	require.NoError(t, imports(t, db, log, 2, from(db, 3, "a", 2)))
	for want := 2; want <= 3; want++ {
		rows, err := log.Follow(t.Context(), 0, outbox.Page{})
		require.NoError(t, err)
		require.Len(t, rows, want)
		if want == 2 {
			require.NoError(t, imports(t, db, log, 3, from(db, 2, "b", 1)))
		}
	}
}

// TestLateEventBehindTheHorizon: it is held until pruning revisits the events
// below the horizon.
func TestLateEventBehindTheHorizon(t *testing.T) {
	db, log := openMirror(t)
	for i := range int64(4) {
		require.NoError(t, imports(t, db, log, uint64(i+1), from(db, 2*i+1, fmt.Sprint(i), 1)))
	}
	pruneMirror := func(after int64, rows int) error {
		old, err := log.Extents(t.Context(), after, rows)
		require.NoError(t, err)
		return db.Update(t.Context(), func(tx *store.Tx) error { return log.Prune(t.Context(), tx, old, outbox.Needs{NoRelay: true}) })
	}
	require.NoError(t, pruneMirror(0, 2))
	require.NoError(t, imports(t, db, log, 5, from(db, 2, "late", 1)))
	require.Equal(t, 3, count(t, log))
	require.NoError(t, pruneMirror(0, 1))
	require.NoError(t, pruneMirror(3, 1))
	require.Equal(t, 1, count(t, log))
}

func count(t *testing.T, log *outbox.Log) int {
	rows, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	return len(rows)
}

// TestReaderGetsLateEvents: a reader that is past the position of an event that comes
// late gets it next, once; one that is not gets it in its place.
func TestReaderGetsLateEvents(t *testing.T) {
	t.Parallel()
	db, log := openMirror(t)
	seq := uint64(0)
	come := func(positions ...int64) {
		for _, p := range positions {
			seq++
			require.NoError(t, imports(t, db, log, seq, from(db, p, fmt.Sprint(p%2), p)))
		}
	}
	come(1, 2, 5)
	at, before := log.NewReader(0, outbox.Filter{}), log.NewReader(2, outbox.Filter{})
	odd := log.NewReader(0, outbox.Filter{Aggregate: outbox.Aggregate{Type: "order", ID: "1"}})
	require.Equal(t, []int64{1, 2, 5}, rest(t, at))
	require.Equal(t, []int64{1, 5}, rest(t, odd))
	come(4, 7, 3)
	require.Equal(t, []int64{4, 3, 7}, rest(t, at))
	require.Equal(t, []int64{3, 4, 5, 7}, rest(t, before))
	require.Equal(t, []int64{3, 7}, rest(t, odd))
	for range 300 { // more than one read returns
		seq++
		require.NoError(t, imports(t, db, log, seq, from(db, 1000+int64(seq), "x", int64(seq))))
	}
	require.Len(t, rest(t, at), 300)
	var late []int64
	for p := range int64(300) {
		late = append(late, 500+p)
	}
	come(late...)
	require.Equal(t, late, rest(t, at))
	require.Empty(t, rest(t, at))

	// A client comes back, which has followed the log up to position 5 and has got
	// nothing since. It may get again what came just before it left.
	require.Equal(t, []int64{4, 3}, rest(t, log.Resume(5, outbox.Filter{}))[:2])
	require.Contains(t, rest(t, log.Resume(7, outbox.Filter{Aggregate: outbox.Aggregate{Type: "order", ID: "1"}})), int64(3))
	require.NotContains(t, rest(t, log.NewReader(7, outbox.Filter{})), int64(3))
}

// TestOlderMirrorIsLinked: an earlier version left late events out of the histories.
func TestOlderMirrorIsLinked(t *testing.T) {
	db, log := openMirror(t)
	for i, version := range []int64{1, 5, 3, 2, 4, 6} {
		require.NoError(t, imports(t, db, log, uint64(i+1), from(db, version, "a", version)))
	}
	want, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	require.NoError(t, exec(t, db, `UPDATE outbox SET previous_position = CASE position WHEN 6 THEN 5 WHEN 5 THEN 1 WHEN 1 THEN 0 ELSE 5 END`))
	_, err = outbox.OpenMirror(t.Context(), db, mirrored)
	require.NoError(t, err)
	history, err := log.Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "a"})
	require.NoError(t, err)
	require.Equal(t, want, history)
}
