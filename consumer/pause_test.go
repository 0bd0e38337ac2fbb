package consumer_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestPauseInTheDatabase: setting paused in the database stops the consumer at its
// next batch, and clearing it lets it continue.
func TestPauseInTheDatabase(t *testing.T) {
	f := newFixture(t)
	last := f.appendPlaced("a")
	c, _ := f.run(unavailableSource{}, recordingOptions("c"))
	require.NoError(t, f.waitApplied(c, last))

	f.exec(`UPDATE outlog_consumers SET paused = 1`)
	last = f.appendPlaced("b")
	require.Eventually(t, func() bool { return c.Status().Paused }, testkit.Limit, time.Millisecond)
	require.Equal(t, "a1", f.effects("c"))

	f.exec(`UPDATE outlog_consumers SET paused = 0`)
	require.NoError(t, f.waitApplied(c, last))
	require.Equal(t, "a1 b1", f.effects("c"))
}

// A pause lets the running handler finish. Events that wait for a slot start only after the resume.
func TestPausedConsumerBeginsNoEffect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a", "b", "c", "d")
		endpoint, entered, release := newBlockingEndpoint()
		opts := doOptions(endpoint)
		opts.Concurrency = 1
		c, _ := f.run(unavailableSource{}, opts)
		testkit.Receive(t, entered)

		f.exec(`UPDATE outlog_consumers SET paused = 1`)
		time.Sleep(2 * time.Second) // The status and the dispatcher notice the pause separately.
		require.True(t, c.Status().Paused)

		send(t, release, struct{}{})
		f.waitForCount(1, `outlog_inbox`)
		require.Zero(t, f.count(`outlog_parked`))
		require.Len(t, endpoint.calls, 1)

		close(release)
		f.exec(`UPDATE outlog_consumers SET paused = 0`)
		f.waitForCount(4, `outlog_inbox`)
	})
}
