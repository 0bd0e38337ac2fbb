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
// and expects appends to go on by themselves, with everything in its place.
func TestFullDiskHeals(t *testing.T) {
	mount := t.TempDir()
	testkit.MountTmpfs(t, mount, "size=24m")
	filler := filepath.Join(mount, "filler")
	require.NoError(t, os.WriteFile(filler, make([]byte, 16<<20), 0o600))

	o := fastOptions(t)
	o.Dir, o.PublishTimeout = filepath.Join(mount, "jetstream"), 300*time.Millisecond
	b, p, _ := startBroker(t, o)
	payload := bytes.Repeat([]byte("x"), 16<<10)
	base, err := uint64(0), error(nil)
	batch := func() []relay.Message {
		msgs := messages(int64(base)+1, 50)
		for i := range msgs {
			msgs[i].Record.Payload = payload
		}
		return msgs
	}
	for range 100 {
		var n int
		n, err = p.Append(t.Context(), base, batch())
		base += uint64(n)
		if errors.Is(err, relay.ErrConflict) { // a window that was not stored to its end
			var end relay.Tail
			end, err = p.Tail(deadline(t)) // the outage may begin just before this request
			base = end.LastSeq
		}
		if err != nil {
			break
		}
	}
	require.ErrorIs(t, err, relay.ErrOutage)
	require.NotErrorIs(t, err, relay.ErrConflict)

	// The disk stays full for a while; the relay and the supervisor go on trying.
	require.Eventually(t, func() bool {
		if end, err := p.Tail(t.Context()); err == nil && end.Exists {
			_, _ = p.Append(t.Context(), end.LastSeq, messages(int64(end.LastSeq)+1, 1000))
		}
		return b.State().Restarts > maxFailedStarts+1
	}, testkit.Limit, time.Millisecond)
	require.NoError(t, os.Remove(filler))
	require.Eventually(t, func() bool {
		end, err := p.Tail(t.Context())
		if err != nil {
			return false
		}
		if !end.Exists {
			require.FailNow(t, "the stream is lost")
		}
		base = end.LastSeq
		n, err := p.Append(t.Context(), base, batch())
		base += uint64(n)
		return err == nil
	}, testkit.Limit, 10*time.Millisecond, "%+v", b.State())
	require.Zero(t, b.State().Quarantines, "a full disk is not the store's fault")
	require.NoError(t, b.Scan(t.Context(), func(seq uint64, m relay.Message) error {
		require.EqualValues(t, seq, m.Record.Position)
		return nil
	}))
}
