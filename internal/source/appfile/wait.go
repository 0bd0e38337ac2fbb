package appfile

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

// quiet is how long the connection stays open without being used.
const quiet = 100 * time.Millisecond

// follower tells one reader of a file whether there was a commit since it last followed.
type follower struct {
	file    *File
	notices *notices // nil before the first follow, and while the system gives none
	pace    pace

	// The state of the files before the last follow, and before the connection for it was
	// opened. While they match either, there was no commit.
	seen, before look
}

// follow runs a read, and notes the state of the files for Changed and Wait.
func (w *follower) follow(ctx context.Context, do reading) error {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	w.subscribe()
	last := w.seen
	w.seen = f.handles.look() // for a read that fails early
	w.before = w.seen
	err := f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, at moment) error {
		w.seen, w.before = at.look, f.opened
		return do(ctx, tx, at)
	})
	if now, was := w.seen.commits(), last.commits(); reportsLate && now != was && now.latest().Equal(was.latest()) {
		f.appWrote = time.Now() // the files' times do not show this commit
	}
	w.pace.followed(time.Now(), f.sharesIndex() && w.seen.stamp != last.stamp && w.seen.index == last.index)
	return err
}

// subscribe renews the notifications if the path leads to another folder than before. Without
// them the file is polled more often.
func (w *follower) subscribe() {
	f := w.file
	if w.notices.current(f.handles.path) && f.handles.file != nil {
		return
	}
	path := platform.Resolve(f.opts.Path)
	if w.notices.current(path) {
		return
	}
	w.notices.close()
	var err error
	if w.notices, err = watch(path); err != nil && !w.pace.blind {
		f.opts.Logger.Info("the system does not report changes to the application's file; it is checked every 20 ms", "error", err)
	}
	w.pace.blind, w.pace.late = err != nil, reportsLate
}

// Changed reports whether the files have changed since the last Follow.
func (w *follower) Changed() bool {
	w.file.mu.Lock()
	defer w.file.mu.Unlock()
	return w.changed()
}

func (w *follower) changed() bool {
	h := &w.file.handles
	l := h.look().commits()
	for _, known := range []look{w.seen.commits(), w.before.commits()} {
		if h.appending { // what an open transaction writes to the -wal is no commit until -shm says so
			known.stamp = l.stamp
		}
		if l == known {
			return false
		}
	}
	return true
}

// Wait returns when the file has changed since the last Follow, or ctx ends. It closes the
// connection once that has not been used for a while.
func (w *follower) Wait(ctx context.Context) {
	timer := time.NewTimer(lookIdle)
	defer timer.Stop()
	defer w.mute(false)
	for notified, unannounced := false, false; ctx.Err() == nil; {
		changed, state := w.poll()
		if changed {
			w.pace.missed = w.pace.missed || unannounced
			return
		}
		if notified && state.appending && w.openEarly(ctx) {
			notified = false
			continue
		}
		pause, spilling := w.pace.next(time.Now(), state)
		// On macOS, muting would close descriptors of the files, and so drop the connection's locks.
		if w.mute(spilling && platform.Linux) {
			continue // a write may have come before the notifications resumed
		}
		timer.Reset(min(pause, w.closeUnused()))
		select {
		case <-ctx.Done():
		case <-w.notices.channel():
			w.pace.written(time.Now())
			w.pace.missed, notified, unannounced = false, true, false
		case <-timer.C:
			notified, unannounced = false, pause == lookIdle
		}
	}
}

// poll reports whether the files have changed, and what the locks say about a coming commit.
func (w *follower) poll() (changed bool, state writer) {
	h := &w.file.handles
	w.file.mu.Lock()
	defer w.file.mu.Unlock()
	changed = w.changed()
	return changed, writer{stamp: h.proof.stamp, appending: h.appending, locked: h.appending || h.proof.writing,
		visible: reportsEveryWrite && h.proof.within(sameRequest), indexed: h.index != nil, rollback: !w.file.isWAL}
}

// openEarly opens the connection and loads the schema, and reports false if it was open already.
// That work is then done while the writer waits for the disk, instead of after its commit.
func (w *follower) openEarly(ctx context.Context) bool {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.db != nil {
		return false
	}
	_ = f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, _ moment) error { // the next read reports any trouble
		_, err := tx.ExecContext(ctx, `SELECT 1 FROM sqlite_schema LIMIT 0`)
		return err
	})
	return true
}

// mute stops or resumes the notifications, and reports whether that changed anything.
func (w *follower) mute(on bool) bool {
	if w.notices == nil || w.notices.muted == on {
		return false
	}
	if err := w.notices.mute(on); err != nil { // subscribe tries again, and reports it
		w.notices.close()
		w.notices, w.pace.missed = nil, true
	}
	return true
}

// Rest returns after d, or when ctx ends. Like Wait, it closes the connection meanwhile.
func (w *follower) Rest(ctx context.Context, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		if !retry.Pause(ctx, min(w.closeUnused(), time.Until(end))) {
			return
		}
	}
}

// closeUnused closes the connection if it has not been used for a while. It returns when to call
// it again.
func (w *follower) closeUnused() time.Duration {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.db != nil {
		unused := time.Since(f.used)
		// Opening a file in WAL mode first, or closing it last, locks out an application that opens it
		// at that moment. So such a connection also stays open while the application keeps writing.
		if unused >= quiet && f.sharesIndex() {
			unused = time.Since(f.handles.stamp().latest()).Abs()
		}
		if unused < quiet {
			return quiet - unused
		}
		// This changes the files too, but into a state that Changed knows, unless
		// another program has committed meanwhile.
		if err := f.detach(); err != nil {
			f.opts.Logger.Warn("the application's file was not closed cleanly", "error", err)
		}
	}
	before := w.notices
	if w.subscribe(); w.notices != before { // a write may have come before the subscription
		return 0
	}
	return lookIdle
}

// Close releases the file. It may be read again afterwards.
func (w *follower) Close() error {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.detach()
	f.handles.release()
	w.notices.close()
	w.notices = nil
	return err
}
