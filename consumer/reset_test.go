package consumer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/store"
)

// Another process resets the consumer while a Do handler runs. That call's result is dropped, and the event
// is handled again.
func TestEffectOfAnOlderGenerationIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.appendPlaced("a")
		release := make(chan struct{})
		endpoint := &fakeEndpoint{respond: func(context.Context, placedEvent) error {
			<-release
			return nil
		}}
		_, stop := f.run(unavailableSource{}, withPoll(doOptions(endpoint), time.Second))
		synctest.Wait()

		f.exec(`UPDATE outlog_consumers SET generation = generation + 1`)
		time.Sleep(2500 * time.Millisecond) // the consumer has seen it, and that nothing else happens
		send(t, release, struct{}{})
		time.Sleep(2 * time.Second)
		require.Len(t, endpoint.callsFor("a"), 2, "it is called again, for the new generation")
		f.waitForCount(0, `outlog_inbox`)

		close(release)
		f.waitForCount(1, `outlog_inbox`)
		stop()
		require.Zero(t, endpoint.overlaps)
	})
}

// TestResetWaitsForEffects: a reset waits for running effects, and is refused when
// they do not end in time.
func TestResetWaitsForEffects(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // In real time, a busy machine could exceed the short DrainTimeout.
		f := newFixture(t)
		f.appendPlaced("a")
		endpoint, entered, release := newBlockingEndpoint()
		opts := doOptions(endpoint)
		opts.DrainTimeout = 10 * time.Millisecond
		opts.Clear = func(context.Context, *store.Tx, int64) error { return nil }
		f.run(unavailableSource{}, opts)
		testkit.Receive(t, entered)

		require.ErrorContains(t, f.reset("beginning"), consumer.ErrEffectsRunning.Error())

		close(release)
		f.waitForCount(1, `outlog_inbox`)
		require.NoError(t, f.reset("beginning"))
		testkit.Receive(t, entered)
		f.waitForCount(1, `outlog_inbox`)
	})
}

// A paused consumer reports its new position after a reset, without waiting for its next batch.
func TestStatusAfterReset(t *testing.T) {
	f := newFixture(t)
	c, _ := f.run(nil, withPoll(recordingOptions("c"), 20*time.Millisecond))
	require.NoError(t, f.waitApplied(c, f.appendPlaced("a")))
	f.exec(`UPDATE outlog_consumers SET paused = 1`)
	require.Eventually(t, func() bool { return c.Status().Paused }, testkit.Limit, time.Millisecond)
	last := f.appendPlaced("b", "c")

	f.requestReset("now")

	require.Eventually(t, func() bool { return c.Status().Position == last }, testkit.Limit, time.Millisecond)
}
