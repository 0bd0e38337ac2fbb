package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/wakeup"
	"outlog/outbox"
)

// positions returns the log positions of deliveries.
func positions(deliveries []wakeup.Delivery) (result []int64) {
	for _, d := range deliveries {
		result = append(result, d.Record.Position)
	}
	return result
}

func TestSharedSourceGivesEachConsumerAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newFakeSource()
		deliver := func(positions ...int64) {
			var deliveries []wakeup.Delivery
			for _, position := range positions {
				ack := func() error {
					src.acked.Store(position)
					return nil
				}
				deliveries = append(deliveries, wakeup.Delivery{Record: outbox.Record{Position: position}, Ack: ack})
			}
			src.deliveries <- deliveries
		}
		shared := wakeup.Share(src)
		a, b, slow := shared.Source(), shared.Source(), shared.Source()
		got := make(chan []wakeup.Delivery, 2)
		for _, s := range []wakeup.Source{a, b} {
			go func() {
				deliveries, err := s.Fetch(t.Context(), 10)
				require.NoError(t, err)
				got <- deliveries
			}()
		}

		deliver(1, 2, 3)
		require.Equal(t, []int64{1, 2, 3}, positions(<-got))
		require.Equal(t, []int64{1, 2, 3}, positions(<-got))
		synctest.Wait()
		require.EqualValues(t, 3, src.acked.Load(), "no consumer waits for the slow one")

		deliveries, err := slow.Fetch(t.Context(), 10)
		require.NoError(t, err)
		require.Equal(t, []int64{1, 2, 3}, positions(deliveries))
		require.NoError(t, deliveries[0].Ack())
		require.EqualValues(t, 3, src.acked.Load())

		// When the consumer that fetches for all stops, another takes over.
		ctx, cancel := context.WithCancel(t.Context())
		fetchErr := make(chan error)
		go func() {
			_, err := a.Fetch(ctx, 10)
			fetchErr <- err
		}()
		synctest.Wait()
		go func() {
			deliveries, err := b.Fetch(t.Context(), 10)
			require.NoError(t, err)
			got <- deliveries
		}()
		synctest.Wait()
		cancel()
		require.ErrorIs(t, <-fetchErr, context.Canceled)
		deliver(4)
		require.Equal(t, []int64{4}, positions(<-got))
	})
}

// failingSource counts the calls that it fails.
type failingSource struct{ calls atomic.Int64 }

var errNoStream = errors.New("no stream here")

func (s *failingSource) Fetch(context.Context, int) ([]wakeup.Delivery, error) {
	s.calls.Add(1)
	return nil, errNoStream
}

func TestSharedSourceFailsForEachConsumer(t *testing.T) {
	src := &failingSource{}
	shared := wakeup.Share(src)

	for range 3 {
		_, err := shared.Source().Fetch(testkit.Limited(t), 1)
		require.ErrorIs(t, err, errNoStream)
	}

	require.EqualValues(t, 3, src.calls.Load())
}

// An empty fetch shows that the stream is available. Each consumer gets that result, even if it fetches
// later.
func TestSharedSourceGivesEachConsumerAnEmptyFetch(t *testing.T) {
	src := newFakeSource()
	shared := wakeup.Share(src)
	a, b := shared.Source(), shared.Source()

	go func() { src.deliveries <- nil }()
	for _, s := range []wakeup.Source{a, b} {
		deliveries, err := s.Fetch(testkit.Limited(t), 1)
		require.NoError(t, err)
		require.Empty(t, deliveries)
	}
}

// A consumer that is paused for long costs no more memory for that.
func TestSharedSourceBoundsTheBufferOfAPausedConsumer(t *testing.T) {
	src := newFakeSource()
	shared := wakeup.Share(src)
	busy, paused := shared.Source(), shared.Source()

	const batchSize, batches = 1000, 50
	for i := range int64(batches) {
		deliveries := make([]wakeup.Delivery, batchSize)
		for j := range deliveries {
			deliveries[j] = wakeup.Delivery{
				Record: outbox.Record{Position: i*batchSize + int64(j) + 1},
				Ack:    func() error { return nil },
			}
		}
		go func() { src.deliveries <- deliveries }()
		got, err := busy.Fetch(testkit.Limited(t), batchSize)
		require.NoError(t, err)
		require.Len(t, got, batchSize)
	}

	got, err := paused.Fetch(testkit.Limited(t), batchSize*batches)
	require.NoError(t, err)
	// The bound is generous: a buffer with 1,024 deliveries (maxDeliveries) is replaced by the next batch.
	require.Less(t, len(got), 20*batchSize)
	require.EqualValues(t, batchSize*batches, got[len(got)-1].Record.Position, "the last one leads to all the others")
}
