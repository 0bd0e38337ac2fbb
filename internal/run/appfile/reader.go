package appfile

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"io"
	"io/fs"
	"time"

	"outlog/internal/base/platform"
	"outlog/store"
)

// Reader reads any table of a File, under the same rules as the outbox table. Its reads never
// overlap with the File's own. It is meant for one goroutine.
type Reader struct{ follower }

// Reader returns a new reader of the file.
func (f *File) Reader() *Reader { return &Reader{follower{file: f}} }

// Name returns the file's path.
func (r *Reader) Name() string { return r.file.Name() }

// Sync ensures that a power cut cannot undo what was read.
func (r *Reader) Sync() error { return r.file.Sync() }

// Changed reports whether the files have changed since the last Follow. If so, it mutes the
// notifications until the next Wait, because the reader of a busy file does not get to wait for them.
func (r *Reader) Changed() bool {
	hasChanged := r.follower.Changed()
	if hasChanged && platform.Linux {
		r.setMuted(true)
	}
	return hasChanged
}

// Snapshot is a read transaction on committed data.
type Snapshot struct {
	store.Querier
	Schema   int64     // PRAGMA schema_version
	Modified time.Time // When the file was last written.
	WAL      bool      // The file is in WAL mode.
	Locked   bool      // Another program has been seen holding one of SQLite's locks on this file.

	file       *File
	statements map[string]driver.Stmt // Scan's prepared statements, by query.
}

// Files describes the file for a reader of its write-ahead log.
type Files struct {
	Path string // With symbolic links resolved.
	Info fs.FileInfo

	// Index is the start of the -shm. It is nil unless the -shm decides which commits a read sees.
	Index []byte
}

// shmHeadersSize covers both copies of the header at the start of the -shm.
const shmHeadersSize = 96

// Files returns what a caller needs to parse the -wal itself. Index has the headers of the -shm,
// and is nil if this read does not use the -shm. The values may be newer than the snapshot.
func (s Snapshot) Files() (files Files, err error) {
	h := &s.file.handles

	// On a read-only mount, SQLite ignores a -shm that no other program has open.
	readsThroughSHM := s.file.usesSharedIndex() && h.openSHM() && (!h.isReadOnlyMount || h.hasOtherConnection())
	if readsThroughSHM {
		files.Index = make([]byte, shmHeadersSize)
		n, _ := h.shm.ReadAt(files.Index, 0)
		files.Index = files.Index[:n]
	}

	files.Path = h.path
	files.Info, err = h.file.Stat()
	return files, err
}

// ReadAt reads the file's bytes without taking one of SQLite's locks. It fails if the file is not
// open. It uses the long-lived descriptor, because closing a temporary descriptor would drop the
// locks of an open connection.
func (r *Reader) ReadAt(b []byte, offset int64) (int, error) {
	r.file.mu.Lock()
	defer r.file.mu.Unlock()
	return r.file.handles.file.ReadAt(b, offset)
}

// Read runs do in one read transaction, which must be short. do may run several times, and its
// results are valid only if Read returns nil. The error wraps intake.ErrAbsent if there is no file,
// and intake.ErrBusy if the file cannot be read safely right now.
func (r *Reader) Read(ctx context.Context, do func(context.Context, Snapshot) error) error {
	r.file.mu.Lock()
	defer r.file.mu.Unlock()
	return r.file.readSnapshot(ctx, r.withSnapshot(do))
}

// Follow is like Read, and also records the state of the files for Changed and Wait.
func (r *Reader) Follow(ctx context.Context, do func(context.Context, Snapshot) error) error {
	return r.follow(ctx, r.withSnapshot(do))
}

// withSnapshot returns a readFunc that passes its transaction to do as a Snapshot.
func (r *Reader) withSnapshot(do func(context.Context, Snapshot) error) readFunc {
	return func(ctx context.Context, tx *sql.Tx, start readStart) error {
		f := r.file
		snapshot := Snapshot{
			Querier:    tx,
			Schema:     start.schemaVersion,
			Modified:   f.handles.stamp().LastWriteTime(),
			WAL:        f.isWAL,
			Locked:     !f.handles.proof.lastLockAt.IsZero(),
			file:       f,
			statements: map[string]driver.Stmt{},
		}

		err := do(ctx, snapshot)
		return errors.Join(err, snapshot.closeStatements())
	}
}

// closeStatements closes the statements that Scan has prepared.
func (s Snapshot) closeStatements() error {
	return s.file.conn.Raw(func(any) (err error) {
		for _, statement := range s.statements {
			err = errors.Join(err, statement.Close())
		}
		return err
	})
}

// Scan runs a query, and calls visit with the driver's values of each row until visit returns
// false. It is faster than database/sql, because it converts no values and prepares each query only
// once.
func (s Snapshot) Scan(ctx context.Context, query string, args []any, visit func([]driver.Value) bool) error {
	namedArgs := make([]driver.NamedValue, len(args))
	for i, arg := range args {
		namedArgs[i] = driver.NamedValue{Ordinal: i + 1, Value: arg}
	}

	return s.file.conn.Raw(func(conn any) error {
		if s.statements[query] == nil {
			statement, err := conn.(driver.Conn).Prepare(query)
			if err != nil {
				return err
			}
			s.statements[query] = statement
		}

		rows, err := s.statements[query].(driver.StmtQueryContext).QueryContext(ctx, namedArgs)
		if err != nil {
			return err
		}
		err = visitRows(rows, visit)
		closeErr := rows.Close() // After a failed row, SQLite reports the same error here again.
		return cmp.Or(err, closeErr)
	})
}

// visitRows calls visit for each row until visit returns false. It reuses the slice of values.
func visitRows(rows driver.Rows, visit func([]driver.Value) bool) error {
	values := make([]driver.Value, len(rows.Columns()))
	for {
		err := rows.Next(values)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if !visit(values) {
			return nil
		}
	}
}
