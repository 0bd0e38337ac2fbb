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

// Polling intervals. The notification of a write comes before its commit is
// visible, mostly by less than a millisecond, and by more if the disk is slow.
const (
	lookSoon  = time.Millisecond
	soon      = 100 * time.Millisecond
	lookLater = 10 * time.Millisecond
	later     = 2 * time.Second
	lookIdle  = 5 * time.Second
	lookBlind = 20 * time.Millisecond // where the system gives no notices
)

// follower tells one reader of a file whether there was a commit since it last followed.
type follower struct {
	file    *File
	notices *notices // nil before the first follow, and
	blind   bool     // while the system gives none

	// The state of the files before the last follow, and before the connection for it was
	// opened. While they match either, there was no commit.
	seen, before look
	noticed      time.Time // when there was last a reason to expect a commit
}

// follow runs a read, and notes the state of the files for Changed and Wait.
func (w *follower) follow(ctx context.Context, do reading) error {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	w.subscribe()
	w.seen = f.handles.look() // for a read that fails early
	w.before = w.seen
	err := f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, at moment) error {
		w.seen, w.before = at.look, f.opened
		return do(ctx, tx, at)
	})
	w.noticed = f.used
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
	if w.notices, err = watch(path); err != nil && !w.blind {
		f.opts.Logger.Info("the system does not report changes to the application's file; it is checked every 20 ms", "error", err)
	}
	w.blind = err != nil
}

// Changed reports whether the files have changed since the last Follow.
func (w *follower) Changed() bool {
	w.file.mu.Lock()
	defer w.file.mu.Unlock()
	return w.changed()
}

func (w *follower) changed() bool {
	l := w.file.handles.look().commits()
	return l != w.seen.commits() && l != w.before.commits()
}

// Wait returns when the file has changed since the last Follow, or ctx ends. It closes the
// connection once that has not been used for a while.
func (w *follower) Wait(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var written <-chan struct{}
		if w.notices != nil {
			written = w.notices.written
		}
		select {
		case <-ctx.Done():
			return
		case <-written:
			w.noticed = time.Now()
		case <-timer.C:
		}
		if w.Changed() {
			return
		}
		timer.Reset(w.pause(w.closeUnused()))
	}
}

// Rest returns after d, or when ctx ends. Like Wait, it closes the connection meanwhile.
func (w *follower) Rest(ctx context.Context, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); {
		pause := time.Until(end)
		if w.closeUnused() {
			pause = min(pause, quiet)
		}
		if !retry.Pause(ctx, pause) {
			return
		}
	}
}

// closeUnused closes the connection if it has not been used for a while, and reports whether it
// is still open.
func (w *follower) closeUnused() (open bool) {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	// Opening a file in WAL mode first, or closing it last, locks out an application that opens it
	// at that moment. So such a connection also stays open while the application keeps writing.
	if f.db != nil && time.Since(f.used) >= quiet && (!f.sharesIndex() || time.Since(f.handles.stamp().latest()).Abs() >= quiet) {
		// This changes the files too, but into a state that Changed knows, unless
		// another program has committed meanwhile.
		if err := f.detach(); err != nil {
			f.opts.Logger.Warn("the application's file was not closed cleanly", "error", err)
		}
	}
	if f.db == nil {
		w.subscribe()
	}
	return f.db != nil
}

// pause returns the time until the next poll.
func (w *follower) pause(connected bool) time.Duration {
	switch since := time.Since(w.noticed); {
	case since < soon:
		return lookSoon
	case since < later || connected:
		return lookLater
	case w.blind:
		return lookBlind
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
