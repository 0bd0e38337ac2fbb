package store

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"

	"outlog/internal/base/private"
)

// SQLite makes a checkpoint in a COMMIT about every thousand pages, and then uses the
// write-ahead log again from its beginning. The file never gets shorter that way. So Run
// empties it once the database is idle: the disk gets the room back, and a copy of the
// database file alone is complete.

// idleCheckpoint is how long the database must be idle before Run empties the log.
const idleCheckpoint = 5 * time.Second

// ownCheckpoint replaces it for outlog's own log, unless data may have been erased or the log is large. Emptying
// the log after each event would double what a rare event writes.
const ownCheckpoint = 10 * time.Minute

// largeWAL is twice the size at which SQLite makes a checkpoint.
const largeWAL = 8 << 20

func init() { private.Erased = func(db any) { db.(*DB).erased.Store(true) } }

// idleUntilEmptied returns how long the database must be idle now before Run empties the log.
func (db *DB) idleUntilEmptied() time.Duration {
	if db.opts.ownPages == 0 || db.erased.Load() {
		return idleCheckpoint
	}
	if size, _ := db.WALBytes(); size > largeWAL { // truncate reports an error
		return idleCheckpoint
	}
	return ownCheckpoint
}

// busyCheckpoint is how often Run empties the log of a database that is never idle. Until
// then the log may hold rows that were deleted.
const busyCheckpoint = time.Hour

// WAL is the state of the write-ahead log.
type WAL struct {
	// Bytes is the size of the write-ahead log on disk, or 0 if there is none.
	Bytes int64 `json:"bytes"`
	// Pending is the number of bytes that are not yet copied into the database file. It is
	// -1 on a read-only file system, where SQLite does not report it.
	Pending int64 `json:"pending_bytes"`
	// CheckpointedAt is when a program last moved pages into the database file.
	CheckpointedAt time.Time `json:"checkpointed_at"`
	// Oldest is the longest-running read of this process, or nil if there is none. The
	// write-ahead log cannot be reset until that read ends.
	Oldest *Reading `json:"oldest_reading"`
}

// WAL returns the state of the write-ahead log.
func (db *DB) WAL(ctx context.Context) (w WAL, err error) {
	w.Oldest = db.reads.oldest()
	if w.Bytes, err = db.WALBytes(); err != nil {
		return w, err
	}
	st, err := os.Stat(db.opts.Path) // only a checkpoint writes to it
	if err != nil {
		return w, err
	}
	w.CheckpointedAt = st.ModTime()
	var busy, pages, moved, size int64
	err = db.reader.QueryRowContext(ctx, "PRAGMA page_size").Scan(&size)
	if err == nil {
		err = db.reader.QueryRowContext(ctx, "PRAGMA wal_checkpoint(NOOP)").Scan(&busy, &pages, &moved)
	}
	if IsReadOnly(err) {
		w.Pending = -1
		return w, nil
	}
	w.Pending = max(0, pages-moved) * size
	return w, err
}

// WALBytes is the size of the write-ahead log, 0 when there is none.
//
// For package node of this module.
func (db *DB) WALBytes() (int64, error) { return walBytes(db.opts.Path) }

func walBytes(database string) (int64, error) {
	st, err := os.Stat(database + "-wal")
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	return st.Size(), nil
}

// truncate empties the write-ahead log, unless another connection reads an old part of it or
// writes at this moment. It should not wait for that long, because writers would wait for it.
// It does not change the data_version of any connection.
func (db *DB) truncate(ctx context.Context, conn *sql.Conn) (done bool, err error) {
	size, err := db.WALBytes()
	if err != nil {
		return false, err
	}
	if size == 0 {
		return true, nil
	}
	var busy, frames, moved int
	if err := conn.QueryRowContext(ctx, "PRAGMA wal_checkpoint(TRUNCATE)").Scan(&busy, &frames, &moved); err != nil {
		return false, fmt.Errorf("empty the write-ahead log: %w", err)
	}
	return busy == 0, nil
}

// rest frees the page cache of a writer that has nothing to do, and reports whether it is such a writer. That costs it
// little, because the system has cached the same pages. It also notes commits of other programs, which may be a prune.
func (w *writer) rest(version *string) (rests bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.batonTaken || w.closed {
		return false
	}
	_ = w.raw(func(k *conn) error {
		if othersMayHaveCommitted(k, version) {
			w.db.erased.Store(true)
		}
		return k.control("PRAGMA shrink_memory")
	})
	return true
}

// othersMayHaveCommitted compares the connection's data_version with the last one, and notes it. The
// connection's own commits do not change it.
func othersMayHaveCommitted(k *conn, version *string) bool {
	last := *version
	var err error
	if *version, err = k.text(context.Background(), "PRAGMA data_version"); err != nil {
		return true
	}
	return *version != last
}
