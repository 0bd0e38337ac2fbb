package appfile

import (
	"context"
	"database/sql"
	"time"

	"outlog/internal/base/platform"
)

// processStart aligns the polls of idle files.
var started = time.Now()

// follower detects commits since a reader's last Follow. The File and each Reader have their own.
type follower struct {
	file    *File
	notices *notices // It is nil before the first Follow, and while notifications are unavailable.
	pace    pace
	seen    look // The files just before the last Follow.
}

// follow runs a read, and records the state of the files for Changed and Wait.
func (w *follower) follow(ctx context.Context, do reading) error {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()
	w.subscribe()

	last := w.seen
	w.seen = f.handles.look() // This value stays if the read fails before its transaction begins.
	opened, sharedIndex := time.Now(), false
	err := f.snapshot(ctx, func(ctx context.Context, tx *sql.Tx, at moment) error {
		w.seen = at.look
		opened, sharedIndex = at.opened, f.sharesIndex()
		return do(ctx, tx, at)
	})

	// On Windows, the modification times may not show a commit.
	after, before := w.seen.commits(), last.commits()
	hasUndatedCommit := reportsLate && after != before && after.latest().Equal(before.latest())
	if hasUndatedCommit {
		f.appWrote = time.Now()
	}

	wasTooEarly := sharedIndex && w.seen.stamp != last.stamp && w.seen.index == last.index
	w.pace.followed(opened, time.Now(), wasTooEarly)

	// No commit is under way in a quiet file, so it needs no fast polls. That is common at a start.
	if !reportsLate && w.seen.unchangedFor(later) {
		w.pace.wrote = time.Time{}
	}
	return err
}

// subscribe subscribes to the file's notifications, unless the current subscription still watches
// the right folder. If that fails, the follower falls back to polling. The caller holds File.mu.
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
	w.notices, err = watch(path)
	mustPoll := err != nil
	if mustPoll && !w.pace.blind {
		f.opts.Logger.Info("the system does not report changes to the application's file; it is polled instead",
			"error", err)
	}
	w.pace.setBlind(mustPoll)
	w.pace.late = reportsLate
}

// Changed reports whether the files have changed since the last Follow.
func (w *follower) Changed() bool {
	w.file.mu.Lock()
	defer w.file.mu.Unlock()
	return w.changed()
}

// hasChanged implements Changed for a caller that holds File.mu.
func (w *follower) changed() bool {
	h := &w.file.handles
	now, known := h.look().commits(), w.seen.commits()
	if h.appending {
		// An open transaction grows the -wal too, so ignore the stamp. The -shm shows the commit.
		known.stamp = now.stamp
	}
	return now != known
}

// Wait returns when the file has changed since the last Follow and that read's cooldown is over, or
// when ctx ends.
func (w *follower) Wait(ctx context.Context) {
	timer := time.NewTimer(lookIdle)
	defer timer.Stop()
	defer w.mute(false)

	isIdlePoll := false // A change that only the idle poll finds has come without a notification.
	for ctx.Err() == nil {
		changed, state := w.poll()
		now := time.Now()
		if changed {
			w.pace.missed = w.pace.missed || isIdlePoll
			if !now.Before(w.pace.resume) {
				return
			}
		}

		pause, spilling := w.pace.next(now, state)
		if changed { // Polling continues during the cooldown, because it updates the lock proof.
			pause = min(pause, w.pace.resume.Sub(now))
		}

		// Only Linux mutes. On macOS that would close descriptors of the files, and so drop the
		// locks of another reader's connection.
		subscriptionChanged := w.mute(spilling && platform.Linux) || w.resubscribe()
		if subscriptionChanged {
			continue // A write may have come before the notifications resumed.
		}

		if pause == lookIdle { // All idle files share one wake-up of the process.
			timer.Reset(lookIdle - time.Since(started)%lookIdle)
		} else {
			timer.Reset(pause)
		}

		select {
		case <-ctx.Done():
		case <-w.notices.channel():
			w.pace.written(time.Now())
			w.pace.missed = false
			isIdlePoll = false
		case <-timer.C:
			isIdlePoll = pause == lookIdle
		}
	}
}

// poll reports whether the files have changed, and what the locks say about a coming commit.
func (w *follower) poll() (changed bool, state writer) {
	h := &w.file.handles
	w.file.mu.Lock()
	defer w.file.mu.Unlock()

	// The cleanup after the last read was postponed if a closing application still held its lock.
	w.file.tidy()

	changed = w.changed()
	return changed, writer{
		stamp:     h.proof.stamp,
		appending: h.appending,
		locked:    h.appending || h.proof.writing,
		visible:   reportsEveryWrite && h.proof.within(sameRequest),
		indexed:   h.index != nil,
		rollback:  !w.file.isWAL,
	}
}

// mute stops or resumes the notifications, and reports whether that changed anything.
func (w *follower) mute(on bool) bool {
	if w.notices == nil || w.notices.muted == on {
		return false
	}

	if err := w.notices.mute(on); err != nil { // The next subscribe tries again, and logs a failure.
		w.notices.close()
		w.notices, w.pace.missed = nil, true
	}
	return true
}

// resubscribe locks the File and calls subscribe. It reports whether the subscription has changed.
func (w *follower) resubscribe() bool {
	w.file.mu.Lock()
	defer w.file.mu.Unlock()
	before := w.notices
	w.subscribe()
	return w.notices != before
}

// Close releases the file. It may be read again afterwards.
func (w *follower) Close() error {
	f := w.file
	f.mu.Lock()
	defer f.mu.Unlock()

	f.tidy()
	f.release()
	w.notices.close()
	w.notices = nil
	w.pace.setBlind(false)
	return nil
}
