package outbox_test

import (
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

func received(aggregate string, at time.Time) outbox.Received {
	e := event(aggregate)
	e.ID = ulid.MustNew(ulid.Timestamp(at), ulid.DefaultEntropy()).String()
	return outbox.Received{Event: e, CreatedAt: at}
}

func receive(t *testing.T, db *store.DB, log *outbox.Log, events ...outbox.Received) (out []outbox.Receipt, err error) {
	err = db.Update(t.Context(), func(tx *store.Tx) error {
		out = nil
		for _, e := range events {
			r, err := log.Receive(t.Context(), tx, e)
			if err != nil {
				return err
			}
			out = append(out, r)
		}
		return nil
	})
	return out, err
}

// TestReceiveAcceptsAnyTimestamp: a source may have been away for weeks, and its clock may be
// anywhere. Its events get versions of this log, which keeps its own time.
func TestReceiveAcceptsAnyTimestamp(t *testing.T) {
	db, log := open(t, store.Options{})
	_, err := add(t, db, log, event("a"))
	require.NoError(t, err)
	prune(t, db, log, 1)
	for i, at := range []time.Time{time.Now().Add(-30 * 24 * time.Hour), time.UnixMilli(0), time.Date(2080, 1, 2, 3, 4, 5, 6000, time.UTC)} {
		e := received("a", at)
		out, err := receive(t, db, log, e)
		require.NoError(t, err)
		require.Equal(t, []outbox.Receipt{{Appended: outbox.Appended{ID: e.ID, Position: int64(i) + 2, Version: int64(i) + 2}}}, out)
		r, err := log.Get(t.Context(), e.ID)
		require.NoError(t, err)
		require.WithinDuration(t, time.Now(), r.CreatedAt, testkit.Limit)
		headers, err := r.Headers()
		require.NoError(t, err)
		require.Equal(t, map[string]string{outbox.OccurredAt: at.UTC().Format(time.RFC3339Nano)}, headers)
	}
}

// TestReceiveSkipsDuplicates: what is here already is passed over, and the rest is appended.
func TestReceiveSkipsDuplicates(t *testing.T) {
	db, log := open(t, store.Options{})
	first, second, other := received("a", time.Now()), received("b", time.Now()), received("a", time.Now())
	_, err := receive(t, db, log, first)
	require.NoError(t, err)
	other.ID = first.ID
	other.Payload = []byte(`"other"`)
	out, err := receive(t, db, log, first, other, second, second)
	require.NoError(t, err)
	var got []any
	for _, r := range out {
		got = append(got, r.Position, r.Known, r.Differs)
	}
	require.Equal(t, []any{int64(1), true, false, int64(1), true, true, int64(2), false, false, int64(2), true, false}, got)
	head, err := log.Head(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, 2, head)
}

// TestReceiveRefusesWhatAppendDoes, and an event without an id, which could not be
// known again.
func TestReceiveRefusesWhatAppendDoes(t *testing.T) {
	db, log := open(t, store.Options{})
	for name, change := range map[string]func(*outbox.Received){
		"no id":       func(e *outbox.Received) { e.ID = "" },
		"no ULID":     func(e *outbox.Received) { e.ID = "42" },
		"no type":     func(e *outbox.Received) { e.Type = "" },
		"no payload":  func(e *outbox.Received) { e.Data = nil },
		"not JSON":    func(e *outbox.Received) { e.Payload = []byte("{") },
		"large":       func(e *outbox.Received) { e.Data = strings.Repeat("x", outbox.MaxEventBytes) },
		"wrong order": func(e *outbox.Received) { e.Version = 7 },
	} {
		t.Run(name, func(t *testing.T) {
			e := received("a", time.Now())
			change(&e)
			_, err := receive(t, db, log, e)
			require.Error(t, err)
		})
	}
	_, err := log.Receive(t.Context(), db.Reader(), received("a", time.Now()))
	require.ErrorIs(t, err, outbox.ErrTx)
}

// TestOriginHeadersAreExemptFromLimits: an event that its source could append can be received.
func TestOriginHeadersAreExemptFromLimits(t *testing.T) {
	db, log := open(t, store.Options{})
	e := received("a", time.Now())
	e.Headers = map[string]string{"k": strings.Repeat("x", outbox.MaxHeaderBytes-len(`{"k":""}`))}
	_, err := receive(t, db, log, e)
	require.NoError(t, err)
}
