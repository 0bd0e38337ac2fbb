package model

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/store"
)

// kill restarts the program on its files as they are now. Whatever the old one does while it closes does not count.
func (w *world) kill() {
	dir, image := w.nodeOpts.Dir, w.t.TempDir()
	killedAt := time.Now()

	// The transaction keeps the database from changing during the copy.
	require.NoError(w.t, w.node.Update(w.ctx, func(tx *store.Tx) error {
		w.isKilled.Store(true)
		w.say("kill")
		return os.CopyFS(image, os.DirFS(dir))
	}))
	require.NoError(w.t, os.Remove(node.DatabasePath(image)+"-shm"))
	w.abandon()
	w.locked(func() { w.forgetLastResults(killedAt) })

	require.NoError(w.t, os.Rename(image, dir))
	w.mustStart(w.release)
}

// forgetLastResults follows guarantees.md: a call is repeated if the process ends before its result is stored.
func (o *oracle) forgetLastResults(killedAt time.Time) {
	for _, e := range o.events {
		if e.calledAt.Equal(killedAt) {
			e.mark("killed")
			e.waitUntil, e.hasFailed, e.awaitsReceiver = time.Time{}, false, false
			e.mayRepeat = e.mayRepeat || e.doneBy != "" && e.work != "book"
		}
	}
}

// abandon ends the program without a further effect, and deletes its files.
func (w *world) abandon() {
	w.isKilled.Store(true)
	w.stop()
	require.NoError(w.t, os.RemoveAll(w.nodeOpts.Dir))
}

// backup is a copy of the database, with all that the author and the operator knew when it was made.
type backup struct {
	path   string
	events []fact

	release           release
	earlier           []release
	lastOwner, paused map[string]string
	firstName         map[string]string
	retired           map[string]bool
	lastSeq           int64
}

func (w *world) backUp() {
	w.observe()
	w.say("back up")

	b := &backup{path: filepath.Join(w.t.TempDir(), "outlog.db")}
	require.NoError(w.t, w.node.Store().Backup(w.ctx, b.path))
	w.locked(func() {
		b.release, b.earlier, b.lastSeq = w.release, slices.Clone(w.earlier), w.lastSeq
		b.lastOwner, b.paused = maps.Clone(w.lastOwner), maps.Clone(w.paused)
		b.firstName, b.retired = maps.Clone(w.firstName), maps.Clone(w.retired)

		for _, e := range w.events {
			saved := *e
			saved.trail = append(slices.Clone(e.trail), "restored")
			saved.endCall()

			// outlog stores the results of deliveries up to a few seconds later, so they are repeated.
			hasNoRecord := e.work != "book" && e.work != "pay"
			if hasNoRecord && e.doneBy != "" && time.Since(e.doneAt) < storeDelay {
				saved.doneBy, saved.mayBeLost, saved.mayOvertake, saved.mayBeStored = "", true, true, true
			}
			b.events = append(b.events, saved)
		}
	})
	w.backup = b
}

// restore puts the last backup in place, together with the release that has made it.
func (w *world) restore() {
	b := w.backup
	if b == nil {
		return
	}
	w.backup = nil
	w.say("restore%s", b.release)

	w.abandon()
	require.NoError(w.t, os.Mkdir(w.nodeOpts.Dir, 0o700))
	require.NoError(w.t, os.Rename(b.path, node.DatabasePath(w.nodeOpts.Dir)))

	w.locked(func() {
		w.release, w.earlier, w.lastSeq = b.release, b.earlier, b.lastSeq
		w.lastOwner, w.paused, w.firstName, w.retired = b.lastOwner, b.paused, b.firstName, b.retired
		w.events = nil
		for i := range b.events {
			w.events = append(w.events, &b.events[i])
		}
	})
	w.mustStart(b.release)
}
