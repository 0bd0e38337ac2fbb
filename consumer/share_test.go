package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
)

// positions are those of deliveries.
func positions(ds []consumer.Delivery) (p []int64) {
	for _, d := range ds {
		p = append(p, d.Record.Position)
	}
	return p
}

func TestSharedSourceGivesEachConsumerAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		src := newScript()
		deliver := func(positions ...int64) {
			var ds []consumer.Delivery
			for _, p := range positions {
				ds = append(ds, consumer.Delivery{Record: outbox.Record{Position: p}, Ack: func() error { src.acked.Store(p); return nil }})
			}
			src.ch <- ds
		}
		shared := consumer.Share(src)
		a, b, slow := shared.Source(), shared.Source(), shared.Source()
		got := make(chan []consumer.Delivery, 2)
		for _, s := range []consumer.Source{a, b} {
			go func() {
				ds, err := s.Fetch(t.Context(), 10)
				require.NoError(t, err)
				got <- ds
			}()
		}
		deliver(1, 2, 3)
		require.Equal(t, []int64{1, 2, 3}, positions(<-got))
		require.Equal(t, []int64{1, 2, 3}, positions(<-got))
		synctest.Wait()
		require.EqualValues(t, 3, src.acked.Load(), "no consumer waits for the slow one")
		ds, err := slow.Fetch(t.Context(), 10)
		require.NoError(t, err)
		require.Equal(t, []int64{1, 2, 3}, positions(ds))
		require.NoError(t, ds[0].Ack())
		require.EqualValues(t, 3, src.acked.Load())

		// When the consumer that fetches for all stops, another takes over.
		ctx, cancel := context.WithCancel(t.Context())
		gone := make(chan error)
		go func() {
			_, err := a.Fetch(ctx, 10)
			gone <- err
		}()
		synctest.Wait()
		go func() {
			ds, err := b.Fetch(t.Context(), 10)
			require.NoError(t, err)
			got <- ds
		}()
		synctest.Wait()
		cancel()
		require.ErrorIs(t, <-gone, context.Canceled)
		deliver(4)
		require.Equal(t, []int64{4}, positions(<-got))
	})
}

// failingSource counts the calls that it fails.
type failingSource struct{ calls atomic.Int64 }

var errNoStream = errors.New("no stream here")

func (s *failingSource) Fetch(context.Context, int) ([]consumer.Delivery, error) {
	s.calls.Add(1)
	return nil, errNoStream
}

func TestSharedSourceFailsForEachConsumer(t *testing.T) {
	src := &failingSource{}
	shared := consumer.Share(src)
	for range 3 {
		_, err := shared.Source().Fetch(testkit.Limited(t), 1)
		require.ErrorIs(t, err, errNoStream)
	}
	require.EqualValues(t, 3, src.calls.Load())
}

// An answer without deliveries tells each consumer that the stream is there, also one that
// calls later.
func TestSharedSourceAnswersEachConsumer(t *testing.T) {
	src := newScript()
	shared := consumer.Share(src)
	a, b := shared.Source(), shared.Source()
	go func() { src.ch <- nil }()
	for _, s := range []consumer.Source{a, b} {
		ds, err := s.Fetch(testkit.Limited(t), 1)
		require.NoError(t, err)
		require.Empty(t, ds)
	}
}

// A consumer that is paused for long costs no more memory for that.
func TestSharedSourceForgetsForWhoDoesNotFetch(t *testing.T) {
	src := newScript()
	shared := consumer.Share(src)
	busy, paused := shared.Source(), shared.Source()
	const each, times = 1000, 50
	for i := range int64(times) {
		ds := make([]consumer.Delivery, each)
		for j := range ds {
			ds[j] = consumer.Delivery{Record: outbox.Record{Position: i*each + int64(j) + 1}, Ack: func() error { return nil }}
		}
		go func() { src.ch <- ds }()
		got, err := busy.Fetch(testkit.Limited(t), each)
		require.NoError(t, err)
		require.Len(t, got, each)
	}
	got, err := paused.Fetch(testkit.Limited(t), each*times)
	require.NoError(t, err)
	require.Less(t, len(got), 20*each)
	require.EqualValues(t, each*times, got[len(got)-1].Record.Position, "the last one leads to all the others")
}
