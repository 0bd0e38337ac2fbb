package outbox_test

import (
	"cmp"
	"database/sql"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/derivedid"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// appendFrom appends events as a consumer does that applies input.
func appendFrom(t *testing.T, db *store.DB, log *outbox.Log, consumer string, input outbox.Record, events ...outbox.Event) (out []outbox.Appended, err error) {
	ctx := outbox.WithInput(t.Context(), consumer, &input)
	err = db.Update(ctx, func(tx *store.Tx) error {
		out, err = log.Append(ctx, tx, events...)
		return err
	})
	return out, err
}

// repeats returns what Append returns for these events the second time.
func repeats(first ...outbox.Appended) (again []outbox.Appended) {
	for _, a := range first {
		a.Repeat = true
		again = append(again, a)
	}
	return again
}

// TestDerivedIDs: the same consumer, input and event give the same id, with the
// input's time, and any other combination gives a different id.
func TestDerivedIDs(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	_, err := add(t, db, log, event("1"), event("2"))
	require.NoError(t, err)
	inputs, err := log.Read(t.Context(), 0, outbox.Page{})
	require.NoError(t, err)
	first, err := appendFrom(t, db, log, "billing", inputs[0], event("x"), event("y"))
	require.NoError(t, err)
	require.NotEqual(t, first[0].ID, first[1].ID)
	for range 2 { // duplicate input appends nothing
		again, err := appendFrom(t, db, log, "billing", inputs[0], event("x"), event("y"))
		require.NoError(t, err)
		require.Equal(t, repeats(first...), again)
	}
	otherInput, err := appendFrom(t, db, log, "billing", inputs[1], event("x"), event("y"))
	require.NoError(t, err)
	otherConsumer, err := appendFrom(t, db, log, "mailing", inputs[0], event("x"), event("y"))
	require.NoError(t, err)
	ids := map[string]bool{}
	for _, a := range append(append(first, otherInput...), otherConsumer...) {
		ids[a.ID] = true
		id, err := ulid.ParseStrict(a.ID)
		require.NoError(t, err)
		require.WithinDuration(t, inputs[0].CreatedAt, ulid.Time(id.Time()), time.Second)
	}
	require.Len(t, ids, 6)
	head, err := log.Head(t.Context())
	require.NoError(t, err)
	require.Equal(t, int64(8), head)
}

// TestDerivedIDsOfAnOldInput: an input from before the horizon's time may still
// append, and what it says differently the second time is new.
func TestDerivedIDsOfAnOldInput(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	input := outbox.Record{EventID: ulid.Make().String(), CreatedAt: time.Now().Add(-1000 * time.Hour)}
	require.NoError(t, exec(t, db, `UPDATE outlog_meta SET pruned_created_at = ?`, time.Now().Add(-time.Hour).UnixMicro()))
	_, err := appendFrom(t, db, log, "billing", input, event("x"))
	require.NoError(t, err)
	other := event("x")
	other.Payload = []byte(`{"n":99}`)
	out, err := appendFrom(t, db, log, "billing", input, other)
	require.NoError(t, err)
	require.False(t, out[0].Repeat)
	for _, at := range []time.Time{{}, time.Unix(1<<50, 0)} { // nonsense of another program
		input := outbox.Record{EventID: ulid.Make().String(), CreatedAt: at}
		first, err := appendFrom(t, db, log, "billing", input, event("z"))
		require.NoError(t, err)
		again, err := appendFrom(t, db, log, "billing", input, event("z"))
		require.NoError(t, err)
		require.Equal(t, repeats(first...), again)
	}
}

// TestUndoneAndAppendedAgain: a handler whose transactions are undone, so that they
// run again or it goes on otherwise, finds all that it has appended when it is called
// once more.
func TestUndoneAndAppendedAgain(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	pool := db.OpenSQL()
	defer pool.Close()
	undone := errors.New("undone")
	for name, update := range map[string]func(fn func(outbox.Execer) error) error{
		"Update": func(fn func(outbox.Execer) error) error {
			return db.Update(t.Context(), func(tx *store.Tx) error { return fn(tx) })
		},
		"sql.Tx": func(fn func(outbox.Execer) error) error {
			tx, err := pool.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			defer tx.Rollback()
			if err := fn(tx); err != nil {
				return err
			}
			return tx.Commit()
		},
	} {
		input := outbox.Record{EventID: db.NewID(), CreatedAt: time.Now()}
		call := func(failures int) (all []outbox.Appended) {
			ctx := outbox.WithInput(t.Context(), name, &input)
			appends := func(end error, events ...outbox.Event) (out []outbox.Appended) {
				require.ErrorIs(t, update(func(tx outbox.Execer) (err error) {
					out, err = log.Append(ctx, tx, events...)
					return errors.Join(err, end)
				}), end)
				return out
			}
			for _, events := range [][]outbox.Event{{event("x"), event("x"), event("y")}, {event("x")}} {
				for range failures {
					appends(undone, events...)
				}
				all = append(all, appends(nil, events...)...)
			}
			appends(undone, event("z"))
			refusal := event("z")
			refusal.Type = "Refused"
			return append(all, appends(nil, refusal)...)
		}
		first := call(2)
		require.Len(t, first, 5)
		require.Equal(t, repeats(first...), call(0), name)
		if name == "Update" { // for other transactions the log cannot tell the outcome when all events were found
			require.Equal(t, repeats(first...), call(1), name)
		}
	}
}

// TestDifferentEventAfterARollbackIsNew: what a handler appends instead of an event that was
// undone is another event, also where only the payload differs.
func TestDifferentEventAfterARollbackIsNew(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	input := outbox.Record{EventID: db.NewID(), CreatedAt: time.Now()}
	for range 2 { // the second call does the same, and appends nothing new
		ctx := outbox.WithInput(t.Context(), "c", &input)
		answer := func(text string, end error) error {
			return db.Update(ctx, func(tx *store.Tx) error {
				_, err := log.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Answered", Data: text})
				return errors.Join(err, end)
			})
		}
		soldOut := errors.New("sold out")
		require.ErrorIs(t, answer("accepted", soldOut), soldOut)
		require.NoError(t, answer("refused", nil))
	}
	head, err := log.Head(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 1, head)
}

// TestCausationAndCorrelationHeaders: what a consumer appends names its input as the cause, unless the
// handler names another, and belongs to whatever the input belonged to.
func TestCausationAndCorrelationHeaders(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	input := func(headers string) outbox.Record {
		return outbox.Record{EventID: ulid.Make().String(), CreatedAt: time.Now(), RawHeaders: headers}
	}
	headers := func(in outbox.Record, given map[string]string) map[string]string {
		e := event("x")
		e.Headers = given
		out, err := appendFrom(t, db, log, "billing", in, e)
		require.NoError(t, err)
		r, err := log.Get(t.Context(), out[0].ID)
		require.NoError(t, err)
		h, err := r.Headers()
		require.NoError(t, err)
		return h
	}
	first := input("")
	require.Equal(t, map[string]string{"causation_id": first.EventID, "correlation_id": first.EventID, "own": "1"},
		headers(first, map[string]string{"own": "1"}))
	second := input(`{"correlation_id":"request 7","causation_id":"no matter"}`)
	require.Equal(t, map[string]string{"causation_id": second.EventID, "correlation_id": "request 7"}, headers(second, nil))
	require.Equal(t, map[string]string{"causation_id": "c", "correlation_id": "d"},
		headers(input(""), map[string]string{"causation_id": "c", "correlation_id": "d"}))
	damaged := input(`{"correlation_id":7}`)
	require.Equal(t, damaged.EventID, headers(damaged, nil)["correlation_id"])
}

// TestRandomCallsOfAHandler: calls append any events in any order, and some of their transactions are
// undone. Of each content the log has as many events as the call that committed the most of them. The
// first call is that of an earlier version, whose ids are numbered and have gaps.
func TestRandomCallsOfAHandler(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	random := rand.New(rand.NewPCG(uint64(testkit.Seed(t)), 0))
	undone := errors.New("undone")
	for range 30 {
		input := outbox.Record{EventID: db.NewID(), CreatedAt: time.Now()}
		item := func(n int) outbox.Event {
			return outbox.Event{AggregateType: "list", AggregateID: input.EventID, Type: "Sent", Data: n}
		}
		ledger := map[int][]string{} // the ids of each item's events
		ids := derivedid.Input{Consumer: "c", EventID: input.EventID, CreatedAt: input.CreatedAt}
		for ordinal := random.IntN(3); ordinal < 20 && random.IntN(8) > 0; ordinal += 1 + random.IntN(3) {
			n := random.IntN(6)
			e := item(n)
			e.ID = ids.LegacyID(uint64(ordinal))
			_, err := appendFrom(t, db, log, "c", input, e)
			require.NoError(t, err)
			ledger[n] = append(ledger[n], e.ID)
		}
		for range 4 {
			ctx := outbox.WithInput(t.Context(), "c", &input)
			committed := map[int]int{}
			for range random.IntN(12) {
				n := random.IntN(6)
				end := []error{nil, nil, undone}[random.IntN(3)]
				var out []outbox.Appended
				require.ErrorIs(t, db.Update(ctx, func(tx *store.Tx) (err error) {
					out, err = log.Append(ctx, tx, item(n))
					return cmp.Or(err, end)
				}), end)
				if end != nil {
					continue
				}
				require.Equal(t, committed[n] < len(ledger[n]), out[0].Repeat)
				if !out[0].Repeat {
					ledger[n] = append(ledger[n], out[0].ID)
				}
				require.Equal(t, ledger[n][committed[n]], out[0].ID)
				committed[n]++
			}
		}
		stored := map[int][]string{}
		_, err := store.All(t.Context(), db.Reader(), func(r *sql.Rows, id *string) error {
			var n int
			err := r.Scan(id, &n)
			stored[n] = append(stored[n], *id)
			return err
		}, `SELECT event_id, CAST(payload AS INTEGER) FROM outbox WHERE aggregate_id = ? ORDER BY position`, input.EventID)
		require.NoError(t, err)
		require.Equal(t, ledger, stored)
	}
}

// TestLegacyDerivedIDsAreStable pins an id that released versions have stored.
func TestLegacyDerivedIDsAreStable(t *testing.T) {
	in := derivedid.Input{Consumer: "billing", EventID: "01ARZ3NDEKTSV4RRFFQ69G5FAV", CreatedAt: time.UnixMilli(1700000000000)}
	require.Equal(t, "01HF7YAT00Z5SGT53726BWR12K", in.LegacyID(1))
}
