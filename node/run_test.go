package node

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/health"
	"outlog/store"
)

// TestStopStagesWithStuckHandler: the relay has joined the transaction that a handler does not
// return from. It is abandoned after the drain time, and named; without such a handler each
// part is waited for as long as it takes.
func TestStopStagesWithStuckHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &Node{opts: Options{DrainTimeout: time.Second, Logger: slog.New(slog.DiscardHandler)}}
		stageOf := func(d time.Duration) *stage {
			s := newStage(t.Context(), "relay")
			s.run(func(context.Context) { time.Sleep(d) })
			return s
		}
		var failed stageErrors
		began := time.Now()
		n.stopStages(&failed, stageOf(time.Minute))
		require.NoError(t, failed.join())
		require.Equal(t, time.Minute, time.Since(began))

		failed.add(fmt.Errorf("consumer a: %w", consumer.ErrStuck))
		began = time.Now()
		n.stopStages(&failed, stageOf(time.Hour), stageOf(0))
		require.Equal(t, time.Second, time.Since(began))
		require.ErrorContains(t, failed.join(), "relay: "+consumer.ErrStuck.Error())
		time.Sleep(time.Hour) // the one that was abandoned
	})
}

// TestSavingHealthDoesNotWaitForItsGroupCommit: the health loop must still report the callback that hangs.
func TestSavingHealthDoesNotWaitForItsGroupCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, err := Open(t.Context(), Options{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer n.Close()
		hang := func(*store.Tx) error {
			time.Sleep(time.Hour)
			return nil
		}
		save := func(context.Context, *store.Tx) error {
			go func() { _ = n.Update(t.Context(), hang) }()
			time.Sleep(time.Millisecond) // The hanging callback queues up, and will join this transaction.
			return nil
		}

		began := time.Now()
		require.ErrorIs(t, health.UpdateWithTimeout(t.Context(), n.db, save), context.DeadlineExceeded)
		require.Equal(t, time.Second, time.Since(began))
	})
}
