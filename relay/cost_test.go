package relay_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/relay"
)

// countingStream counts the read requests that a stream gets.
type countingStream struct {
	*fakeStream
	tails, gets atomic.Int64
}

func (c *countingStream) Tail(ctx context.Context) (relay.Tail, error) {
	c.tails.Add(1)
	return c.fakeStream.Tail(ctx)
}

func (c *countingStream) Get(ctx context.Context, seq uint64) (relay.Message, error) {
	c.gets.Add(1)
	return c.fakeStream.Get(ctx, seq)
}

// A relay that is idle, or waits for an operator, sends only a few requests an hour.
func TestExternalServerGetsFewRequests(t *testing.T) {
	// By default, the relay checks an external server every five minutes (externalSlowdown), or 12 times an hour.
	const events, maxRequestsPerHour = 30, int64(15)
	opts := relay.Options{External: true}

	for name, blocked := range map[string]bool{"idle": false, "blocked by foreign messages": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, stream := newFixture(t), &countingStream{fakeStream: &fakeStream{}}
				f.appendEvents(events)
				f.publishAll(stream, opts)
				if blocked {
					stream.appendForeign(t, 3)
				}
				r, stop := f.startRelay(stream, opts)
				defer stop()
				time.Sleep(time.Minute)
				require.Equal(t, blocked, r.Status().NeedsPerson)

				stream.tails.Store(0)
				stream.gets.Store(0)
				time.Sleep(time.Hour)

				require.LessOrEqual(t, stream.tails.Load(), maxRequestsPerHour)
				require.LessOrEqual(t, stream.gets.Load(), maxRequestsPerHour)
				if blocked {
					require.Zero(t, stream.gets.Load(), "no message is read again")
				}

				// An operator's repair still takes effect at once.
				require.NoError(t, stream.Recreate(t.Context(), 1))
				r.Recheck()
				time.Sleep(10 * time.Second)

				require.False(t, r.Status().NeedsPerson)
				require.Equal(t, events, stream.messageCount())
			})
		})
	}
}
