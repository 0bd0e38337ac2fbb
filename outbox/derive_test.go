package outbox_test

import (
	"cmp"
	"database/sql"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/base/derivedid"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

var errRollback = errors.New("roll back")

func TestDerivedIDs(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	f.append(t, orderPlaced("1"), orderPlaced("2"))
	inputs := f.readAll(t)
	handle := func(t *testing.T, consumer string, input outbox.Record) []outbox.Appended {
		return f.appendAsConsumer(t, consumer, input, orderPlaced("x"), orderPlaced("y"))
	}
	first := handle(t, "billing", inputs[0])
	all := slices.Concat(first, handle(t, "billing", inputs[1]), handle(t, "mailing", inputs[0]))
	const derivedEvents = 6

	t.Run("are the same for a repeated input", func(t *testing.T) {
		for range 2 {
			require.Equal(t, asRepeats(first...), handle(t, "billing", inputs[0]))
		}
		require.EqualValues(t, len(inputs)+derivedEvents, f.head(t))
	})

	t.Run("differ by consumer, input and event", func(t *testing.T) {
		distinct := map[string]bool{}
		for _, appended := range all {
			distinct[appended.ID] = true
		}
		require.Len(t, distinct, derivedEvents)
	})

	t.Run("have the time of the input", func(t *testing.T) {
		for _, appended := range all {
			id, err := ulid.ParseStrict(appended.ID)
			require.NoError(t, err)
			require.WithinDuration(t, inputs[0].CreatedAt, ulid.Time(id.Time()), time.Second)
		}
	})
}

func TestDerivedIDsOfAnOldInput(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	f.exec(t, `UPDATE outlog_meta SET pruned_created_at = ?`, time.Now().Add(-time.Hour).UnixMicro())

	t.Run("an input from before the horizon may append new events", func(t *testing.T) {
		input := newInput()
		input.CreatedAt = time.Now().Add(-1000 * time.Hour)
		f.appendAsConsumer(t, "billing", input, orderPlaced("x"))
		changed := orderPlaced("x")
		changed.Payload = []byte(`{"n":99}`)

		appended := f.appendAsConsumer(t, "billing", input, changed)

		require.False(t, appended[0].Repeat)
	})

	for name, createdAt := range map[string]time.Time{"zero time": {}, "time out of range": time.Unix(1<<50, 0)} {
		t.Run("a repeat is recognized with a "+name, func(t *testing.T) {
			input := newInput()
			input.CreatedAt = createdAt

			first := f.appendAsConsumer(t, "billing", input, orderPlaced("z"))
			again := f.appendAsConsumer(t, "billing", input, orderPlaced("z"))

			require.Equal(t, asRepeats(first...), again)
		})
	}
}

// A handler that is called again finds all its events, however many rollbacks the first call had.
func TestRepeatsAreRecognizedAfterRollbacks(t *testing.T) {
	const eventsPerCall = 5
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})

	t.Run("Update", func(t *testing.T) {
		handler := retryingHandler{log: f.log, input: newInput()}
		handler.transact = func(fn func(outbox.Execer) error) error {
			return f.db.Update(t.Context(), func(tx *store.Tx) error { return fn(tx) })
		}

		first := handler.callWithRollbacks(t, 2)

		require.Len(t, first, eventsPerCall)
		require.Equal(t, asRepeats(first...), handler.callWithRollbacks(t, 0))
		require.Equal(t, asRepeats(first...), handler.callWithRollbacks(t, 1))
	})

	t.Run("sql.Tx", func(t *testing.T) {
		pool := f.db.OpenSQL()
		defer pool.Close()
		handler := retryingHandler{log: f.log, input: newInput()}
		handler.transact = func(fn func(outbox.Execer) error) error {
			tx, err := pool.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			defer tx.Rollback()
			if err := fn(tx); err != nil {
				return err
			}
			return tx.Commit()
		}

		first := handler.callWithRollbacks(t, 2)

		require.Len(t, first, eventsPerCall)
		require.Equal(t, asRepeats(first...), handler.callWithRollbacks(t, 0))
		require.Equal(t, asRepeats(first...), handler.callWithRollbacks(t, 1))
	})
}

// retryingHandler handles one input in several transactions.
type retryingHandler struct {
	log      *outbox.Log
	input    outbox.Record
	transact func(func(outbox.Execer) error) error
}

// callWithRollbacks commits two batches, each after that many rollbacks. It then rolls back one
// event and commits another instead. It returns the committed events.
func (h retryingHandler) callWithRollbacks(t *testing.T, rollbacks int) (committed []outbox.Appended) {
	ctx := outbox.WithInput(t.Context(), "c", &h.input)
	appendAndReturn := func(result error, events ...outbox.Event) (appended []outbox.Appended) {
		err := h.transact(func(tx outbox.Execer) (err error) {
			appended, err = h.log.Append(ctx, tx, events...)
			return errors.Join(err, result)
		})
		require.ErrorIs(t, err, result)
		return appended
	}

	for _, batch := range [][]outbox.Event{{orderPlaced("x"), orderPlaced("x"), orderPlaced("y")}, {orderPlaced("x")}} {
		for range rollbacks {
			appendAndReturn(errRollback, batch...)
		}
		committed = append(committed, appendAndReturn(nil, batch...)...)
	}

	appendAndReturn(errRollback, orderPlaced("z"))
	refusal := orderPlaced("z")
	refusal.Type = "Refused"
	return append(committed, appendAndReturn(nil, refusal)...)
}

// An event that replaces a rolled-back one is a new event, even if only its payload differs.
func TestDifferentEventAfterARollbackIsNew(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	input := newInput()

	for range 2 { // the second call does the same, and appends nothing new
		ctx := outbox.WithInput(t.Context(), "c", &input)
		answer := func(text string, result error) error {
			return f.db.Update(ctx, func(tx *store.Tx) error {
				_, err := f.log.Append(ctx, tx, outbox.Event{
					AggregateType: "order",
					AggregateID:   "1",
					Type:          "Answered",
					Data:          text,
				})
				return errors.Join(err, result)
			})
		}

		soldOut := errors.New("sold out")
		require.ErrorIs(t, answer("accepted", soldOut), soldOut)
		require.NoError(t, answer("refused", nil))
	}

	require.EqualValues(t, 1, f.head(t))
}

func TestCausationAndCorrelationHeaders(t *testing.T) {
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	headersAfterAppend := func(t *testing.T, input outbox.Record, headers map[string]string) map[string]string {
		e := orderPlaced("x")
		e.Headers = headers
		appended := f.appendAsConsumer(t, "billing", input, e)
		stored := headersOf(t, f.get(t, appended[0].ID))
		require.Equal(t, "true", stored["outlog_reply"])
		delete(stored, "outlog_reply")
		return stored
	}

	t.Run("both default to the id of the input", func(t *testing.T) {
		input := newInput()

		got := headersAfterAppend(t, input, map[string]string{"own": "1"})

		want := map[string]string{"causation_id": input.EventID, "correlation_id": input.EventID, "own": "1"}
		require.Equal(t, want, got)
	})

	t.Run("only the correlation id is inherited", func(t *testing.T) {
		input := newInput()
		input.RawHeaders = `{"correlation_id":"request 7","causation_id":"no matter"}`

		got := headersAfterAppend(t, input, nil)

		require.Equal(t, map[string]string{"causation_id": input.EventID, "correlation_id": "request 7"}, got)
	})

	t.Run("the handler may set both", func(t *testing.T) {
		got := headersAfterAppend(t, newInput(), map[string]string{"causation_id": "c", "correlation_id": "d"})

		require.Equal(t, map[string]string{"causation_id": "c", "correlation_id": "d"}, got)
	})

	t.Run("a damaged correlation id is replaced", func(t *testing.T) {
		input := newInput()
		input.RawHeaders = `{"correlation_id":7}`

		got := headersAfterAppend(t, input, nil)

		require.Equal(t, input.EventID, got["correlation_id"])
	})
}

// Repeated calls of a handler append random items, and roll some back. The log must have each item
// as often as the call that committed it most often.
func TestRandomCallsOfAHandler(t *testing.T) {
	const histories, callsPerHistory = 30, 4
	f := newLogFixture(t, store.Options{Synchronous: "NORMAL"})
	random := rand.New(rand.NewPCG(uint64(testkit.Seed(t)), 0))

	for range histories {
		history := handlerHistory{logFixture: f, random: random, input: newInput(), idsByItem: map[int][]string{}}

		history.callLegacyHandler(t)
		for range callsPerHistory {
			history.callHandler(t)
		}

		require.Equal(t, history.idsByItem, history.storedIDsByItem(t))
	}
}

const distinctItems = 6

// handlerHistory records the events that all calls for one input should have stored.
type handlerHistory struct {
	*logFixture
	random    *rand.Rand
	input     outbox.Record
	idsByItem map[int][]string
}

func (h handlerHistory) eventFor(item int) outbox.Event {
	return outbox.Event{AggregateType: "list", AggregateID: h.input.EventID, Type: "Sent", Data: item}
}

// callLegacyHandler appends as earlier versions did, with numbered ids that may have gaps.
func (h handlerHistory) callLegacyHandler(t *testing.T) {
	ids := derivedid.Input{Consumer: "c", EventID: h.input.EventID, CreatedAt: h.input.CreatedAt}
	for ordinal := h.random.IntN(3); ordinal < 20 && h.random.IntN(8) > 0; ordinal += 1 + h.random.IntN(3) {
		item := h.random.IntN(distinctItems)
		e := h.eventFor(item)
		e.ID = ids.LegacyID(uint64(ordinal))
		h.appendAsConsumer(t, "c", h.input, e)
		h.idsByItem[item] = append(h.idsByItem[item], e.ID)
	}
}

func (h handlerHistory) callHandler(t *testing.T) {
	ctx := outbox.WithInput(t.Context(), "c", &h.input)
	timesCommitted := map[int]int{}
	for range h.random.IntN(12) {
		item := h.random.IntN(distinctItems)
		result := []error{nil, nil, errRollback}[h.random.IntN(3)]

		var appended []outbox.Appended
		err := h.db.Update(ctx, func(tx *store.Tx) (err error) {
			appended, err = h.log.Append(ctx, tx, h.eventFor(item))
			return cmp.Or(err, result)
		})
		require.ErrorIs(t, err, result)
		if result != nil {
			continue
		}

		wantRepeat := timesCommitted[item] < len(h.idsByItem[item])
		require.Equal(t, wantRepeat, appended[0].Repeat)
		if !wantRepeat {
			h.idsByItem[item] = append(h.idsByItem[item], appended[0].ID)
		}
		require.Equal(t, h.idsByItem[item][timesCommitted[item]], appended[0].ID)
		timesCommitted[item]++
	}
}

func (h handlerHistory) storedIDsByItem(t *testing.T) map[int][]string {
	const query = `SELECT event_id, CAST(payload AS INTEGER) FROM outbox WHERE aggregate_id = ? ORDER BY position`
	stored := map[int][]string{}
	_, err := store.All(t.Context(), h.db.Reader(), func(rows *sql.Rows, id *string) error {
		var item int
		err := rows.Scan(id, &item)
		stored[item] = append(stored[item], *id)
		return err
	}, query, h.input.EventID)
	require.NoError(t, err)
	return stored
}

// TestLegacyDerivedIDsAreStable pins an id that released versions have stored.
func TestLegacyDerivedIDsAreStable(t *testing.T) {
	in := derivedid.Input{
		Consumer:  "billing",
		EventID:   "01ARZ3NDEKTSV4RRFFQ69G5FAV",
		CreatedAt: time.UnixMilli(1700000000000),
	}
	require.Equal(t, "01HF7YAT00Z5SGT53726BWR12K", in.LegacyID(1))
}
