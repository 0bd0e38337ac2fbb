package relay_test

import (
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// diskRigs returns a rig, and how to open what the last sync before cut was set has
// left of its database.
func diskRigs(t *testing.T, synchronous string) (r *rig, cut *atomic.Bool, after func() *rig) {
	dir, disk := t.TempDir(), t.TempDir()
	cut = &atomic.Bool{}
	copied := failpoint.At(failpoint.StoreSync, 0, func() error {
		for _, name := range []string{"outlog.db", "outlog.db-wal"} {
			b, err := os.ReadFile(filepath.Join(dir, name))
			if err == nil && !cut.Load() {
				err = os.WriteFile(filepath.Join(disk, name), b, 0o600)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	open := func(dir string) *rig {
		db, err := store.Open(t.Context(), store.Options{Failpoint: copied, Path: filepath.Join(dir, "outlog.db"), Synchronous: synchronous})
		require.NoError(t, err)
		t.Cleanup(func() { db.Close() })
		log, err := outbox.Open(t.Context(), db)
		require.NoError(t, err)
		return &rig{t: t, dir: dir, db: db, log: log}
	}
	return open(dir), cut, func() *rig { return open(disk) }
}

// comesToTerms starts a relay after the power cut, and expects it to recover by itself.
func (r *rig) comesToTerms(pub relay.Publisher, o relay.Options, position int64) {
	re, stop := r.start(pub, o)
	defer stop()
	for end := time.Now().Add(time.Minute); re.Status().Position < position && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	require.Empty(r.t, re.Status().LastError)
	require.Equal(r.t, position, re.Status().Position)
}

// TestPowerCutAfterParking: a/1 is refused and parked, b/1 is published, and the power fails.
// The relay still knows why a/1 is not on the stream, which it may not rebuild.
func TestPowerCutAfterParking(t *testing.T) {
	r, cut, after := diskRigs(t, "NORMAL")
	s := &memory{}
	pub := &scripted{Publisher: s, fault: func(m *relay.Message) error {
		if m.Record.AggregateID == "a" {
			return refused(m)
		}
		cut.Store(true) // with b/1 on the stream
		return nil
	}}
	o := slow
	o.External = true
	r.of("a", "b")
	_, stop := r.start(pub, o)
	require.Eventually(t, func() bool { return s.stored() == 1 }, testkit.Limit, time.Millisecond)
	stop()
	pub.set(nil)
	after().comesToTerms(pub, o, 2)
}

// TestPowerCutAfterRecreate: the stream was lost, recreated and filled again, and the power
// fails. The relay still knows that it is another one.
func TestPowerCutAfterRecreate(t *testing.T) {
	for _, synchronous := range []string{"NORMAL", "FULL"} {
		t.Run(synchronous, func(t *testing.T) {
			r, cut, after := diskRigs(t, synchronous)
			s := &memory{}
			var again atomic.Bool
			pub := &scripted{Publisher: s, fault: func(m *relay.Message) error {
				cut.Store(again.Load())
				return nil
			}}
			o := slow
			o.External = true
			r.of("a", "b")
			re, stop := r.start(pub, o)
			require.Eventually(t, func() bool { return s.stored() == 2 }, testkit.Limit, time.Millisecond)
			r.of("c") // syncs the cursor, too
			require.Eventually(t, func() bool { return s.stored() == 3 }, testkit.Limit, time.Millisecond)
			again.Store(true)
			s.mu.Lock()
			s.exists, s.msgs = false, nil
			s.mu.Unlock()
			re.Recheck()
			require.Eventually(t, func() bool { return s.stored() == 3 }, testkit.Limit, time.Millisecond)
			stop()
			after().comesToTerms(pub, o, 3)
		})
	}
}
