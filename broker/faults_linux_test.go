package broker

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/relay"
)

func TestStartThatHangsEndsTheProgramme(t *testing.T) {
	o := fastOptions(t)
	o.StartTimeout = 100 * time.Millisecond
	b, err := New(o)
	require.NoError(t, err)
	_, err = b.dir.prepare()
	require.NoError(t, err)
	release := make(chan struct{})
	defer close(release)
	require.ErrorIs(t, b.startWithTimeout(func() { <-release }), ErrStuck)
	require.FileExists(t, b.dir.markerPath(), "the next start has to know")

	b.opts.StartTimeout = testkit.Limit
	require.NoError(t, b.startWithTimeout(func() {}))
}

// TestFullDiskHeals fills a small file system until publishes fail, frees it,
// and expects appends to resume by themselves, in log order.
func TestFullDiskHeals(t *testing.T) {
	mount := t.TempDir()
	testkit.MountTmpfs(t, mount, "size=24m")
	filler := filepath.Join(mount, "filler")
	require.NoError(t, os.WriteFile(filler, make([]byte, 16<<20), 0o600))

	options := fastOptions(t)
	options.Dir, options.PublishTimeout = filepath.Join(mount, "jetstream"), 300*time.Millisecond
	b, publisher, _ := startBroker(t, options)

	const batchSize, maxBatches = 50, 100 // far more than the disk holds
	payload := bytes.Repeat([]byte("x"), 16<<10)
	var lastSeq uint64
	nextBatch := func() []relay.Message {
		msgs := messages(int64(lastSeq)+1, batchSize)
		for i := range msgs {
			msgs[i].Record.Payload = payload
		}
		return msgs
	}

	// Publish until the disk is full.
	var err error
	for range maxBatches {
		var stored int
		stored, err = publisher.Append(t.Context(), lastSeq, nextBatch())
		lastSeq += uint64(stored)
		if errors.Is(err, relay.ErrConflict) { // a window that was not stored to its end
			var end relay.Tail
			end, err = publisher.Tail(deadline(t)) // the outage may begin just before this request
			lastSeq = end.LastSeq
		}
		if err != nil {
			break
		}
	}
	require.ErrorIs(t, err, relay.ErrOutage)
	require.NotErrorIs(t, err, relay.ErrConflict)

	// The disk stays full for a while; the relay and the supervisor keep trying.
	require.Eventually(t, func() bool {
		if end, err := publisher.Tail(t.Context()); err == nil && end.Exists {
			_, _ = publisher.Append(t.Context(), end.LastSeq, messages(int64(end.LastSeq)+1, 1000))
		}
		return b.State().Restarts > maxFailedStarts+1
	}, testkit.Limit, time.Millisecond)

	// Once there is free space, a batch is stored again.
	require.NoError(t, os.Remove(filler))
	require.Eventually(t, func() bool {
		end, err := publisher.Tail(t.Context())
		if err != nil {
			return false
		}
		if !end.Exists {
			require.FailNow(t, "the stream is lost")
		}
		lastSeq = end.LastSeq
		stored, err := publisher.Append(t.Context(), lastSeq, nextBatch())
		lastSeq += uint64(stored)
		return err == nil
	}, testkit.Limit, 10*time.Millisecond, "%+v", b.State())

	require.Zero(t, b.State().Quarantines, "a full disk is not the store's fault")
	requireSequencesMatchPositions(t, b)
}
