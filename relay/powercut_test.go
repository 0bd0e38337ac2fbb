package relay_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// newPowerCutFixture returns a fixture whose files are copied at each sync, until powerIsOff is set.
// The function reboot opens the last copy.
func newPowerCutFixture(t *testing.T, synchronous string) (
	f *relayFixture, powerIsOff *atomic.Bool, reboot func() *relayFixture,
) {
	dir, disk := t.TempDir(), t.TempDir()
	powerIsOff = &atomic.Bool{}
	copyOnSync := failpoint.At(failpoint.StoreSync, 0, func() error {
		for _, name := range []string{"outlog.db", "outlog.db-wal"} {
			b, err := os.ReadFile(filepath.Join(dir, name))
			if err == nil && !powerIsOff.Load() {
				err = os.WriteFile(filepath.Join(disk, name), b, 0o600)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})

	open := func(dir string) *relayFixture {
		db, err := store.Open(t.Context(), store.Options{
			Failpoint:   copyOnSync,
			Path:        filepath.Join(dir, "outlog.db"),
			Synchronous: synchronous,
		})
		require.NoError(t, err)
		t.Cleanup(func() { db.Close() })
		log, err := outbox.Open(t.Context(), db)
		require.NoError(t, err)
		return &relayFixture{t: t, dir: dir, db: db, log: log}
	}
	return open(dir), powerIsOff, func() *relayFixture { return open(disk) }
}

// requireRecovery starts a relay after the power cut, and expects it to recover by itself.
func (f *relayFixture) requireRecovery(publisher relay.Publisher, opts relay.Options, position int64) {
	r, stop := f.startRelay(publisher, opts)
	defer stop()
	for end := time.Now().Add(time.Minute); r.Status().Position < position && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}

	require.Empty(f.t, r.Status().LastError)
	require.Equal(f.t, position, r.Status().Position)
}

// The power fails after a/1 is parked and b/1 is published. The relay must still know why a/1
// is missing from the stream, because it may not rebuild an external one.
func TestPowerCutAfterParking(t *testing.T) {
	f, powerIsOff, reboot := newPowerCutFixture(t, "NORMAL")
	stream := &fakeStream{}
	publisher := &faultyPublisher{Publisher: stream, fault: func(m *relay.Message) error {
		if m.Record.AggregateID == "a" {
			return refuseAsTooLarge(m)
		}
		powerIsOff.Store(true) // with b/1 on the stream
		return nil
	}}
	opts := hourlyRetries
	opts.External = true
	f.appendTo("a", "b")

	_, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return stream.messageCount() == 1 })
	stop()

	publisher.setFault(nil)
	reboot().requireRecovery(publisher, opts, 2)
}

// The power fails after a lost stream was recreated and refilled. The relay must still know
// that the stream is a new one.
func TestPowerCutAfterRecreate(t *testing.T) {
	for _, synchronous := range []string{"NORMAL", "FULL"} {
		t.Run(synchronous, func(t *testing.T) {
			f, powerIsOff, reboot := newPowerCutFixture(t, synchronous)
			stream := &fakeStream{}
			var refilling atomic.Bool
			publisher := &faultyPublisher{Publisher: stream, fault: func(m *relay.Message) error {
				powerIsOff.Store(refilling.Load())
				return nil
			}}
			opts := hourlyRetries
			opts.External = true
			f.appendTo("a", "b")

			r, stop := f.startRelay(publisher, opts)
			waitUntil(t, func() bool { return stream.messageCount() == 2 })
			f.appendTo("c") // syncs the cursor, too
			waitUntil(t, func() bool { return stream.messageCount() == 3 })

			refilling.Store(true)
			stream.remove()
			r.Recheck()
			waitUntil(t, func() bool { return stream.messageCount() == 3 })
			stop()

			reboot().requireRecovery(publisher, opts, 3)
		})
	}
}
