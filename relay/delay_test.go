package relay_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/relay"
)

// A delayed event blocks the later events of its aggregate until it is due, and no others.
func TestDelayedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		publisher := &fakeStream{firstSeq: 1}
		f.appendTo("a")
		f.appendDelayed("a", time.Hour)
		f.appendTo("b", "a")
		f.appendDelayed("a", 2*time.Hour)
		f.appendTo("a")
		f.appendDelayed("b", 90*time.Minute)
		opts := fastRetries
		opts.Poll = time.Minute

		_, stop := f.startRelay(publisher, opts)
		begun := time.Now()
		time.Sleep(59 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1"}, f.verifiedStream(publisher))
		require.Equal(t, []string{"a/2 delayed 0", "a/3 blocked 0", "a/4 delayed 0", "a/5 blocked 0", "b/2 delayed 0"},
			f.parkedEvents())
		stop()

		_, stop = f.startRelay(publisher, opts) // a restart makes no difference
		time.Sleep(time.Until(begun.Add(time.Hour - time.Second)))
		require.Len(t, f.verifiedStream(publisher), 2)

		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3"}, f.verifiedStream(publisher))

		time.Sleep(31 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3", "b/2"}, f.verifiedStream(publisher))

		time.Sleep(31 * time.Minute)
		require.Equal(t, []string{"a/1", "b/1", "a/2", "a/3", "b/2", "a/4", "a/5"}, f.verifiedStream(publisher))
		require.Empty(t, f.parkedEvents())
		stop()
	})
}

// A message must not name a delayed event as its predecessor, or a mirror would report a gap.
func TestPublishAfterDelayedEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, stream := newFixture(t), &fakeStream{firstSeq: 1}
		opts := relay.Options{MaxAge: time.Hour}
		f.appendDelayed("a", time.Hour)
		f.publishAll(stream, opts)

		for _, when := range []string{"after a restart", "on a new stream"} {
			f.appendTo("b")
			f.publishAll(stream, opts)
			require.Zero(t, stream.msgs[0].Prev, when)
			*stream = fakeStream{}
		}
	})
}

func TestBlockedEventKeepsItsDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		publisher := &faultyPublisher{Publisher: &fakeStream{firstSeq: 1}, fault: onlyForEvent("a", 1, refuseAsTooLarge)}
		f.appendTo("a")
		opts := hourlyRetries
		opts.Poll = time.Minute

		_, stop := f.startRelay(publisher, opts)
		time.Sleep(time.Second)
		f.appendDelayed("a", 3*time.Hour)
		time.Sleep(time.Second)
		require.Equal(t, []string{"a/1 retrying 1", "a/2 blocked 0"}, f.parkedEvents())

		publisher.setFault(nil)
		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"a/1"}, f.verifiedStream(publisher))
		require.Equal(t, []string{"a/2 delayed 0"}, f.parkedEvents())

		time.Sleep(2 * time.Hour)
		require.Equal(t, []string{"a/1", "a/2"}, f.verifiedStream(publisher))
		stop()
	})
}

// Each retried event releases a delayed one, which must not postpone the other retries.
func TestDelayedEventsDoNotPostponeRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		publisher := &faultyPublisher{Publisher: &fakeStream{firstSeq: 1}, fault: refuseAsTooLarge}
		f.appendTo("a", "b", "c")
		opts := fastRetries
		opts.Poll, opts.MaxAttempts = time.Minute, 1000
		_, stop := f.startRelay(publisher, opts)
		time.Sleep(5 * time.Millisecond)
		for _, aggregate := range []string{"a", "b", "c"} {
			f.appendDelayed(aggregate, time.Hour)
		}
		time.Sleep(5 * time.Millisecond)

		publisher.setFault(nil)
		time.Sleep(10 * time.Second)

		require.Equal(t, []string{"a/2 delayed 0", "b/2 delayed 0", "c/2 delayed 0"}, f.parkedEvents())
		stop()
	})
}

// Many delayed events are no sign of an outage, so the relay still passes the one event that times out.
func TestDelayedEventsAreNotStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for range 20 {
			f.appendDelayed("late", time.Hour)
		}
		f.appendTo("a", "b")
		opts := fastRetries
		opts.Poll = time.Minute

		_, stop := f.startRelay(&faultyPublisher{
			Publisher: &fakeStream{firstSeq: 1},
			fault:     onlyForEvent("a", 1, timeOut),
		}, opts)
		time.Sleep(100 * time.Millisecond)
		f.waitForValue(1, `SELECT count(*) FROM outbox_status WHERE state = 'published' AND aggregate_id = 'b'`)
		stop()
	})
}

// windowRecorder records the number of messages in each publish.
type windowRecorder struct {
	relay.Publisher
	sizes            []int
	loseNextResponse bool
}

func (w *windowRecorder) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	w.sizes = append(w.sizes, len(msgs))
	n, err := w.Publisher.Append(ctx, base, msgs)
	if w.loseNextResponse {
		w.loseNextResponse = false
		return 0, relay.ErrOutage
	}
	return n, err
}

func TestEventsDueTogetherArePublishedInOneWindow(t *testing.T) {
	const reminders = 20

	for name, loseResponse := range map[string]bool{"response arrives": false, "response is lost": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t)
				publisher := &fakeStream{firstSeq: 1}
				recorder := &windowRecorder{Publisher: publisher, loseNextResponse: loseResponse}
				var want []string
				for i := range reminders {
					f.appendDelayed(fmt.Sprint(i), time.Hour)
					want = append(want, fmt.Sprint(i, "/1"))
				}
				f.appendTo("7") // blocked behind its reminder
				opts := fastRetries
				opts.Poll = time.Minute
				_, stop := f.startRelay(recorder, opts)

				time.Sleep(59 * time.Minute)
				require.Empty(t, f.verifiedStream(publisher))

				time.Sleep(3 * time.Minute)
				require.ElementsMatch(t, append(want, "7/2"), f.verifiedStream(publisher))
				require.Equal(t, []int{reminders + 1}, recorder.sizes)
				require.Empty(t, f.parkedEvents())
				stop()
			})
		})
	}
}
