package appfile

import (
	"context"
	"time"

	"outlog/internal/platform"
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

// subscribe renews the notifications if the path leads to another folder than before. Without
// them the file is polled more often.
func (f *File) subscribe() {
	if f.notices.current(f.handles.path) && f.handles.file != nil {
		return
	}
	path := platform.Resolve(f.opts.Path)
	if f.notices.current(path) {
		return
	}
	f.notices.close()
	var err error
	if f.notices, err = watch(path); err != nil && !f.blind {
		f.opts.Logger.Info("the system does not report changes to the application's file; it is checked every 20 ms", "error", err)
	}
	f.blind = err != nil
}

// Changed reports whether the files have changed since the last Follow.
func (f *File) Changed() bool {
	l := f.handles.look()
	if f.notices != nil {
		if s := f.notices.closed.Load(); s != nil && *s == l.stamp {
			f.handles.proof.stamp = *s
		}
	}
	return l != f.seen && l != f.before
}

// Wait returns when the file has changed since the last Follow, or ctx ends. It closes the
// connection once that has not been used for a while.
func (f *File) Wait(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var written <-chan struct{}
		if f.notices != nil {
			written = f.notices.written
		}
		select {
		case <-ctx.Done():
			return
		case <-written:
			f.noticed = time.Now()
		case <-timer.C:
		}
		if f.Changed() {
			return
		}
		if f.db != nil && time.Since(f.used) >= quiet {
			// This changes the files too, but into a state that Changed knows, unless
			// another program has committed meanwhile.
			if err := f.detach(); err != nil {
				f.opts.Logger.Warn("the application's file was not closed cleanly", "error", err)
			}
		}
		if f.db == nil {
			f.subscribe()
		}
		timer.Reset(f.pause())
	}
}

// pause returns the time until the next poll.
func (f *File) pause() time.Duration {
	switch since := time.Since(f.noticed); {
	case since < soon:
		return lookSoon
	case since < later || f.db != nil:
		return lookLater
	case f.blind:
		return lookBlind
	}
	return lookIdle
}
