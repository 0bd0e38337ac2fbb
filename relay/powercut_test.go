package relay_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// powerSupply copies a fixture's files at each sync, until isOff is set.
type powerSupply struct {
	t           *testing.T
	synchronous string
	isOff       *atomic.Bool
	disk        string // the last copy
}

func newPowerCutFixture(t *testing.T, synchronous string) (*relayFixture, *powerSupply) {
	power := &powerSupply{t: t, synchronous: synchronous, disk: t.TempDir()}
	return power.reboot(), power
}

// reboot opens the last copy.
func (p *powerSupply) reboot() *relayFixture {
	t, dir := p.t, p.disk
	disk, isOff := t.TempDir(), &atomic.Bool{}
	p.disk, p.isOff = disk, isOff
	require.NoError(t, os.CopyFS(disk, os.DirFS(dir)))

	copyOnSync := failpoint.At(failpoint.StoreSync, 0, func() error {
		for _, name := range []string{"outlog.db", "outlog.db-wal"} {
			b, err := os.ReadFile(filepath.Join(dir, name))
			if err == nil && !isOff.Load() {
				err = os.WriteFile(filepath.Join(disk, name), b, 0o600)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})

	db, err := store.Open(t.Context(), store.Options{
		Engine:      private.StoreOptions{Failpoint: copyOnSync},
		Path:        filepath.Join(dir, "outlog.db"),
		Synchronous: p.synchronous,
	})
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	return &relayFixture{t: t, dir: dir, db: db, log: log}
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
	f, power := newPowerCutFixture(t, "NORMAL")
	stream := &fakeStream{}
	publisher := &faultyPublisher{Publisher: stream, fault: func(m *relay.Message) error {
		if m.Record.AggregateID == "a" {
			return refuseAsTooLarge(m)
		}
		power.isOff.Store(true) // with b/1 on the stream
		return nil
	}}
	opts := hourlyRetries
	opts.External = true
	f.appendTo("a", "b")

	_, stop := f.startRelay(publisher, opts)
	waitUntil(t, func() bool { return stream.messageCount() == 1 })
	stop()

	publisher.setFault(nil)
	power.reboot().requireRecovery(publisher, opts, 2)
}

// The power fails after a lost stream was recreated and refilled. The relay must still know
// that the stream is a new one.
func TestPowerCutAfterRecreate(t *testing.T) {
	for _, synchronous := range []string{"NORMAL", "FULL"} {
		t.Run(synchronous, func(t *testing.T) {
			f, power := newPowerCutFixture(t, synchronous)
			stream := &fakeStream{}
			var refilling atomic.Bool
			publisher := &faultyPublisher{Publisher: stream, fault: func(m *relay.Message) error {
				power.isOff.Store(refilling.Load())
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

			power.reboot().requireRecovery(publisher, opts, 3)
		})
	}
}
