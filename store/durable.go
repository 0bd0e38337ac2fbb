package store

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
)

// Commits and the disk. The writer's connection commits without a sync. The writer then
// passes the baton on (writer.go) and syncs the write-ahead log: one fsync for a group, as
// with SQLite's own synchronous=FULL, but lazy callers need not wait for it. Synchronous is a
// setting of a connection, not of the file: other programs and lazy callers may have committed
// rows that a power loss would undo. So the relay and the consumers call Durable before an
// event has an effect outside the database.

// durable knows which events are on the disk. Positions rise from commit to commit, and a
// sync covers every commit so far, so one position is enough.
type durable struct {
	log     *os.File      // the write-ahead log, which stays the same file while the writer's connection is open
	syncing chan struct{} // capacity 1: one sync at a time, because the system reports a failure only once
	through atomic.Int64  // all events up to here are on the disk; only the holder of syncing raises it
}

func (d *durable) covers(through int64) bool { return through <= d.through.Load() }

// Durable blocks until all events up to position through are on disk, and flushes them if
// necessary. These events must already be committed.
//
// Errors: ErrNotSynced, ErrReplaced.
//
// For packages consumer and relay of this module.
func (db *DB) Durable(through int64) error {
	if db.durable.covers(through) {
		return nil
	}
	db.Settle()
	if db.durable.covers(through) {
		return nil
	}
	d := &db.durable
	d.syncing <- struct{}{}
	defer func() { <-d.syncing }()
	if d.covers(through) { // another caller has synced them meanwhile
		return nil
	}
	return db.syncLog(through)
}

// Settle waits until the current flush to disk has finished, if there is one. Every
// earlier commit of Update is then either durable or has failed with an error.
//
// For packages node and ops of this module.
func (db *DB) Settle() {
	db.writer.mu.Lock()
	g := db.writer.syncing
	db.writer.mu.Unlock()
	if g != nil {
		<-g.over
	}
}

// Sync flushes all commits so far to disk, including those of other processes. It may
// return ErrNotSynced or ErrReplaced.
//
// For packages internal/source/intake, internal/maintenance/retention, internal/service/run and relay of this module.
func (db *DB) Sync() error { return db.sync(0) }

// sync is Sync that also notes the events up to a position, which must be committed, as durable.
func (db *DB) sync(through int64) error {
	db.durable.syncing <- struct{}{}
	defer func() { <-db.durable.syncing }()
	return db.syncLog(through)
}

// syncLog is sync for a caller that holds durable.syncing.
func (db *DB) syncLog(through int64) error {
	if err := db.writer.refused(); err != nil { // a disk may report a failure once, and forget what it had
		return err
	}
	err := fdatasync(db.durable.log)
	if err == nil {
		err = db.opts.hook("store.sync")
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrNotSynced, err)
		db.writer.refuse(err)
		return err
	}
	if err := db.Replaced(); err != nil { // a file without a name is lost, synced or not
		return err
	}
	db.durable.through.Store(max(through, db.durable.through.Load()))
	return nil
}

// syncFile syncs a file that is not open.
func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
