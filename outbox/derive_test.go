package outbox_test

import (
	"errors"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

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

// TestDerivedIDs: the same consumer, input and ordinal give the same id, with the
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
		require.Equal(t, first, again)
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
// append, and what it says differently the second time is refused.
func TestDerivedIDsOfAnOldInput(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	input := outbox.Record{EventID: ulid.Make().String(), CreatedAt: time.Now().Add(-1000 * time.Hour)}
	require.NoError(t, exec(t, db, `UPDATE outlog_meta SET pruned_created_at = ?`, time.Now().Add(-time.Hour).UnixMicro()))
	_, err := appendFrom(t, db, log, "billing", input, event("x"))
	require.NoError(t, err)
	other := event("x")
	other.Payload = []byte(`{"n":99}`)
	_, err = appendFrom(t, db, log, "billing", input, other)
	require.ErrorIs(t, err, outbox.ErrEventConflict)
	for _, at := range []time.Time{{}, time.Unix(1<<50, 0)} { // nonsense of another program
		input := outbox.Record{EventID: ulid.Make().String(), CreatedAt: at}
		first, err := appendFrom(t, db, log, "billing", input, event("z"))
		require.NoError(t, err)
		again, err := appendFrom(t, db, log, "billing", input, event("z"))
		require.NoError(t, err)
		require.Equal(t, first, again)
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
		require.Equal(t, first, call(0), name)
		if name == "Update" { // for other transactions the log cannot tell the outcome when all events were found
			require.Equal(t, first, call(1), name)
		}
	}
}

// TestOtherwiseAfterAFailure: what a handler appends instead of an event that was
// undone is another event, also where only the payload differs.
func TestOtherwiseAfterAFailure(t *testing.T) {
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

// TestCause: what a consumer appends names its input as the cause, unless the
// handler names another, and belongs to whatever the input belonged to.
func TestCause(t *testing.T) {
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

	first = input("")
	out, err := appendFrom(t, db, log, "billing", first, event("x"), event("y"))
	require.NoError(t, err)
	for i, a := range out {
		require.Equal(t, a.ID, outbox.DerivedID("billing", &first, uint64(i)))
	}
}
