package store

import (
	"context"
	"database/sql/driver"
	"fmt"
	"time"
)

// Run polls for commits of other connections. After such a commit it polls every minPollInterval,
// and doubles the interval up to maxPollInterval while there are no more.
const (
	watchMin = 2 * time.Millisecond
	watchMax = 100 * time.Millisecond

	// fileCheckInterval is how often Run checks that the database's files were not replaced.
	fileLook = time.Second
)

// idlePolling configures how Run waits while there are no commits. A poll takes only 4 µs, but
// waking an idle processor costs a hundred times as much. So Run asks the kernel to report the next
// write, and polls less often. Tests change these values.
var rest = struct {
	// Idle polling begins startAfter after the last write. The pauses grow gradually until rampUp
	// has passed, because a write may wait for the disk before it becomes a commit. Then Run polls
	// once per interval, in case the kernel reports nothing.
	after, slow, look time.Duration

	// onIdle is a test hook that runs after each idle poll.
	begins func()
}{watchMax, idleCheckpoint, 5 * time.Second, func() {}}

// Run does the store's background work until ctx ends, and then returns nil. The work is:
//   - to wake subscribers after commits of other processes and other connections;
//   - to try a write every second while writes are failing;
//   - to empty the write-ahead log when the database is idle.
//
// Run returns ErrNotSynced if a sync has failed, and ErrReplaced if the file was removed
// or replaced. Update refuses all writes from then on, because they would be lost.
func (db *DB) Run(ctx context.Context) error {
	watch, err := db.reader.Conn(ctx)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return fmt.Errorf("watch for foreign commits: %w", err)
	}
	defer func() { _ = watch.Raw(func(any) error { return driver.ErrBadConn }) }() // closes it, with the settings that follow
	err = watch.Raw(func(dc any) error {
		k := dc.(*conn)
		k.readings = nil // its short reads are of no interest
		return k.configure(context.WithoutCancel(ctx), []pragma{{"busy_timeout", "1"}})
	})
	if err != nil {
		return err
	}
	var version, ownCommits int64
	var atRest string // the writer's data_version
	looked := time.Now()
	tried := time.Now()
	wrote := time.Now()
	emptied, cached := false, true
	emptyBy := time.Now().Add(busyCheckpoint)
	written, asked := newWritten(db.opts.Path), false
	defer written.close()
	wait := watchMax
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-written.once: // its commit comes when it has synced
			wait = watchMin
			wrote = time.Now()
			asked = false
		}
		if err := db.writer.refused(); err != nil {
			return err
		}
		if time.Since(looked) >= fileLook {
			looked = time.Now()
			if err := db.Replaced(); err != nil {
				return err
			}
		}
		failing := db.writer.failures.oldest().err != nil
		if failing && time.Since(tried) >= retryWrite {
			_ = db.UpdateLazy(ctx, writeNothing) // Trouble has the error
			tried = time.Now()
		}
		own := db.writer.commits.Load()
		var v int64
		if err := watch.QueryRowContext(context.WithoutCancel(ctx), "PRAGMA data_version").Scan(&v); err == nil && v != version {
			wait = watchMax
			if own == ownCommits {
				wait = watchMin
			}
			version = v
			ownCommits = own
			wrote = time.Now()
			emptied, cached = false, true
			db.signal.fire()
			db.commits.fire()
		} else {
			wait = min(2*wait, watchMax)
		}
		if cached && time.Since(wrote) >= idleCheckpoint {
			cached = !db.writer.rest(&atRest)
		}
		if !emptied && (db.isIdle(wrote) || time.Now().After(emptyBy)) && !db.opts.ExternalCheckpoint {
			emptyBy = time.Now().Add(busyCheckpoint)
			erased := db.erased.Swap(false)
			if emptied, err = db.truncate(context.WithoutCancel(ctx), watch); err != nil || !emptied {
				wrote, emptyBy = time.Now(), time.Now().Add(idleCheckpoint) // another connection is in the way: try again soon
				db.erased.CompareAndSwap(false, erased)
			}
		}
		pause := wait
		if quiet := time.Since(wrote); quiet >= rest.after && !failing {
			rest.begins()
			switch {
			case !asked: // and look once more, for a write before the kernel was asked
				asked = written.ask()
			case quiet < rest.slow:
				pause = min(quiet, rest.slow-quiet)
			default:
				pause = rest.look
			}
		}
		timer.Reset(pause)
	}
}

// isIdle reports whether the last write is old enough to empty the write-ahead log.
func (db *DB) isIdle(wrote time.Time) bool {
	quiet := time.Since(wrote)
	return quiet >= idleCheckpoint && quiet >= db.idleUntilEmptied()
}
