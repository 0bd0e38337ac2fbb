package outbox_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/outbox"
	"outlog/store"
)

func TestMovingATimerDoesNotReadItsEarlierMoves(t *testing.T) {
	const fewPolls, manyPolls = 5, 100
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	defer db.Close()
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)

	input := &outbox.Record{EventID: ulid.Make().String(), CreatedAt: time.Now()}
	timeout := outbox.Event{AggregateType: "timeout", AggregateID: "1", Type: "TimedOut", Data: 1, Supersedes: true}
	timeout.NotBefore = time.Now().Add(time.Hour)
	poll := func() {
		timeout.NotBefore = timeout.NotBefore.Add(time.Second)
		require.NoError(t, db.Update(t.Context(), func(tx *store.Tx) error {
			appended, err := log.Append(outbox.WithInput(t.Context(), "poller", input), tx, timeout)
			require.NoError(t, err)
			require.False(t, appended[0].Repeat)
			return nil
		}))
	}

	early := testing.AllocsPerRun(fewPolls, poll)
	late := testing.AllocsPerRun(manyPolls, poll)

	require.Less(t, late, 2*early)
}
