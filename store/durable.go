package store

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
)

// The writer's connection commits without a sync. One caller of the group then syncs the
// write-ahead log, outside of its turn. That costs one fsync for each group, like SQLite's own
// synchronous=FULL, but the callers of UpdateLazy need not wait for it.
//
// A visible row is therefore not always durable. The same holds for the rows of other programs,
// because synchronous is a setting of each connection. So the relay and the consumers call Durable
// before an event has an effect outside the database.

// syncState tracks which events are on disk.
type syncState struct {
	// walFile stays valid, because SQLite keeps the file while the writer's connection is open.
	walFile *os.File

	// lock is a semaphore with one slot. Syncs must not overlap, because the operating system
	// reports a failure to only one of them.
	lock chan struct{}

	// syncedThrough is the position up to which all events are on disk. One position is enough,
	// because positions rise and a sync covers all earlier commits. Raising it requires lock.
	syncedThrough atomic.Int64
}

func (s *syncState) isSynced(position int64) bool { return position <= s.syncedThrough.Load() }

// Durable blocks until all events up to position through are on disk, and flushes them if
// necessary. These events must already be committed.
//
// Errors: ErrNotSynced, ErrReplaced.
//
// For packages consumer and relay of this module.
func (db *DB) Durable(through int64) error {
	if db.syncState.isSynced(through) {
		return nil
	}

	// A sync that is already running may cover the events.
	db.Settle()
	if db.syncState.isSynced(through) {
		return nil
	}

	state := &db.syncState
	state.lock <- struct{}{}
	defer func() { <-state.lock }()
	if state.isSynced(through) { // Another caller has synced the events meanwhile.
		return nil
	}
	return db.syncLocked(through)
}

// Settle waits until the current flush to disk has finished, if there is one. Every
// earlier commit of Update is then either durable or has failed with an error.
//
// For packages node and ops of this module.
func (db *DB) Settle() {
	db.writer.mu.Lock()
	group := db.writer.unsyncedGroup
	db.writer.mu.Unlock()

	if group != nil {
		<-group.syncDone
	}
}

// Sync flushes all commits so far to disk, including those of other processes. It may
// return ErrNotSynced or ErrReplaced.
//
// For packages internal/source/intake, internal/maintenance/retention, internal/service/run and
// relay of this module.
func (db *DB) Sync() error { return db.syncThrough(0) }

// syncThrough is like Sync, and also records that the events up to position are durable. These
// events must already be committed.
func (db *DB) syncThrough(position int64) error {
	db.syncState.lock <- struct{}{}
	defer func() { <-db.syncState.lock }()
	return db.syncLocked(position)
}

// syncLocked is syncThrough for a caller that holds syncState.lock.
func (db *DB) syncLocked(position int64) error {
	// After a failed sync, no later sync can be trusted: the disk may report the failure only
	// once, and discard the data.
	if err := db.writer.fatalError(); err != nil {
		return err
	}

	if err := db.flushWAL(); err != nil {
		err = fmt.Errorf("%w: %w", ErrNotSynced, err)
		db.writer.setFatalError(err)
		return err
	}

	// Syncing a deleted file succeeds, but its data is lost anyway.
	if err := db.Replaced(); err != nil {
		return err
	}

	db.syncState.syncedThrough.Store(max(position, db.syncState.syncedThrough.Load()))
	return nil
}

func (db *DB) flushWAL() error {
	if err := fdatasync(db.syncState.walFile); err != nil {
		return err
	}
	return db.opts.hook("store.sync")
}

// syncFile syncs a file that is not open.
func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
