package relay_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/relay"
)

// flappingLink breaks after each message that it has stored.
type flappingLink struct{ relay.Publisher }

func (l flappingLink) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	stored, err := l.Publisher.Append(ctx, base, msgs[:1])
	return stored, errOr(err, errTimeout)
}

func TestProgressResetsTheBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stream := newLog(t), &memory{}
		r.append(30)
		_, stop := r.start(flappingLink{stream}, relay.Options{BackoffMax: 2 * time.Minute})
		defer stop()

		time.Sleep(2 * time.Second)
		require.Equal(t, 30, stream.stored())
	})
}

// slowLink carries ten messages a second.
type slowLink struct{ relay.Publisher }

func (l slowLink) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	time.Sleep(time.Duration(len(msgs)) * 100 * time.Millisecond)
	return l.Publisher.Append(ctx, base, msgs)
}

func TestCursorKeepsMovingOnASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, stream := newLog(t), &memory{}
		later(r, "reminder", 20*time.Second)
		r.append(500)
		re, stop := r.start(slowLink{stream}, relay.Options{External: true})
		defer stop()

		for range 55 {
			time.Sleep(time.Second)
			require.Less(t, time.Since(re.Status().MovedAt), 15*time.Second)
		}
		require.Len(t, r.stream(stream), 501)
	})
}

func TestDelayedEventsAndABacklogShareASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reminders, backlog = 300, 1000
		r, stream := newLog(t), &memory{}
		for range reminders {
			later(r, "reminder", 10*time.Second)
		}
		r.append(backlog)
		re, stop := r.start(slowLink{stream}, relay.Options{External: true})
		defer stop()

		time.Sleep(30 * time.Second)
		require.Contains(t, r.stream(stream), "reminder/1")

		position := re.Status().Position
		time.Sleep(10 * time.Second)
		require.Greater(t, re.Status().Position, position)

		time.Sleep(2 * time.Minute)
		require.Len(t, r.stream(stream), reminders+backlog)
		require.Empty(t, r.parked())
	})
}

// TestEventsParkedAheadOfTheCursorAreNotUnread: the relay parks a page's delayed events before it
// publishes the others. The status must not count them twice meanwhile.
func TestEventsParkedAheadOfTheCursorAreNotUnread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newLog(t)
		r.append(20)
		later(r, "reminder", time.Hour)
		_, stop := r.start(slowLink{&memory{}}, relay.Options{External: true})
		defer stop()
		time.Sleep(time.Second)

		var backlog delivery.Backlog
		_, err := backlog.ReadParked(t.Context(), private.Reader(r.db), parked.Relay)
		require.NoError(t, err)
		require.NoError(t, backlog.ReadLag(t.Context(), private.Reader(r.db), parked.Relay, 0, time.Now(), false))
		require.EqualValues(t, 1, backlog.Parked)
		require.EqualValues(t, 21, backlog.Waiting)
	})
}
