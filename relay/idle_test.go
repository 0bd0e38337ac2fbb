package relay_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// With nothing parked, a relay skips four of five polls. That must not delay an operator's actions.
func TestIdleRelayReactsPromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		stream := &fakeStream{firstSeq: 1}
		publisher := &faultyPublisher{Publisher: stream}
		opts := hourlyRetries
		opts.Poll = time.Minute
		r, stop := f.startRelay(publisher, opts)
		f.appendTo("a", "b")
		time.Sleep(time.Hour + time.Second) // This ends just after an idle check, so the next is minutes away.

		// Recheck repairs the stream at once.
		stream.truncate(1)
		r.Recheck()
		synctest.Wait()
		require.Equal(t, 2, stream.messageCount())

		// A retry of the first parked event is noticed within one poll.
		publisher.setFault(onlyForEvent("c", 1, refuseAsTooLarge))
		f.appendTo("c")
		time.Sleep(time.Second)
		require.Equal(t, []string{"c/1 retrying 1"}, f.parkedEvents())

		publisher.setFault(nil)
		f.exec(makeParkedDue)
		time.Sleep(opts.Poll)
		require.Empty(t, f.parkedEvents())
		stop()

		require.Equal(t, []string{"a/1", "b/1", "c/1"}, f.verifiedStream(publisher))
	})
}
