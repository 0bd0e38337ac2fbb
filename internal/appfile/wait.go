package appfile

import (
	"context"
	"time"
)

// quiet is how long the connection stays open without a change.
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

// Wait returns when the file has changed since the last read, or ctx ends. It closes the
// connection once nothing has changed for a while.
func (f *File) Wait(ctx context.Context) {
	if f.notices == nil {
		f.notices = watch(f.opts.Path, f.opts.Logger)
	}
	noticed := f.changed
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.notices.written:
			noticed = time.Now()
		case <-timer.C:
		}
		if l := f.handles.look(); l != f.seen && l != f.before {
			return
		}
		now := time.Now()
		if f.db != nil && now.Sub(f.changed) >= quiet {
			f.letGo()
		}
		timer.Reset(f.pause(now.Sub(noticed)))
	}
}

// pause returns the time until the next poll, given the time since the last notification.
func (f *File) pause(since time.Duration) time.Duration {
	switch {
	case since < soon:
		return lookSoon
	case since < later:
		return lookLater
	case f.notices.blind:
		return lookBlind
	}
	return lookIdle
}

// letGo closes the connection. It ignores the resulting changes of the files, unless
// another program has committed meanwhile: then the next poll finds the difference.
func (f *File) letGo() {
	if err := f.detach(); err != nil {
		f.opts.Logger.Warn("the application's file was not closed in order", "error", err)
	}
}
