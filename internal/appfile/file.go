package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/intake"
	"outlog/internal/platform"
	"outlog/store"
)

// File is the outbox table of an application's SQLite file. It serves one goroutine.
type File struct {
	opts    Options
	handles handles
	notices *notices

	db     *sql.DB // nil while no connection is open
	conn   *sql.Conn
	table  *table
	schema int64 // PRAGMA schema_version when table was checked

	// The state of the file before the last read, and before the connection for that
	// read was opened. While the file matches either, it has no new rows.
	seen, before look
	changed      time.Time // when it last changed
}

// New returns the source for a file. It does no I/O.
func New(o Options) (*File, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	return &File{opts: o, handles: handles{path: o.Path, unclaimed: o.Trim}}, nil
}

// Name returns the file's path.
func (f *File) Name() string { return f.opts.Path }

// Bounds of a read. They limit memory use, and how long the read keeps the
// application's -wal from being reset.
const (
	maxRows  = 500
	maxBytes = 8 << 20
)

// Read returns the rows after a place, synced to the disk.
func (f *File) Read(ctx context.Context, after intake.Place) (b intake.Batch, err error) {
	if err := f.attach(ctx); err != nil {
		return b, errors.Join(err, f.detach())
	}
	f.seen = f.handles.look()
	f.changed = time.Now()
	if b, err = f.read(ctx, after); err == nil && len(b.Rows) > 0 {
		err = f.handles.sync()
	}
	if err != nil {
		return intake.Batch{}, errors.Join(fmt.Errorf("read %s: %w", f.opts.Path, err), f.detach())
	}
	return b, nil
}

func (f *File) read(ctx context.Context, after intake.Place) (b intake.Batch, err error) {
	ctx = context.WithoutCancel(ctx)    // the read is short, and each statement that can be cancelled costs goroutines
	tx, err := f.conn.BeginTx(ctx, nil) // one snapshot
	if err != nil {
		return b, err
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	if after.Number > 0 {
		r, found, err := f.find(ctx, tx, after.Number)
		if err != nil {
			return b, err
		}
		if !found || r.Key != after.Key {
			b.Again = fmt.Sprintf("row %d, the last one taken, is gone or another one: the table was emptied or rebuilt, or the file restored or replaced", after.Number)
			after = intake.Place{}
		}
	}
	var last sql.Null[int64]
	if err := tx.QueryRowContext(ctx, `SELECT max(`+f.table.id+`) FROM `+f.table.name).Scan(&last); err != nil {
		return b, err
	}
	b.Last = last.V
	if b.Last <= after.Number {
		return b, nil
	}
	rows, err := tx.QueryContext(ctx, `SELECT `+f.table.columns+` FROM `+f.table.name+` WHERE `+f.table.id+` > ? ORDER BY `+f.table.id, after.Number)
	if err != nil {
		return b, err
	}
	defer rows.Close()
	for size := 0; size < maxBytes && len(b.Rows) < maxRows && rows.Next(); {
		r, err := scanRow(rows.Scan)
		if err != nil {
			return b, err
		}
		b.Rows = append(b.Rows, r)
		size += len(r.Event.Payload)
	}
	return b, rows.Err()
}

// Find returns the row at a place, if it still has its key.
func (f *File) Find(ctx context.Context, p intake.Place) (r intake.Row, found bool, err error) {
	if err := f.attach(ctx); err != nil {
		return r, false, errors.Join(err, f.detach())
	}
	r, found, err = f.find(ctx, f.conn, p.Number)
	return r, found && r.Key == p.Key, err
}

func (f *File) find(ctx context.Context, q store.Querier, number int64) (r intake.Row, found bool, err error) {
	r, err = scanRow(q.QueryRowContext(ctx, `SELECT `+f.table.columns+` FROM `+f.table.name+` WHERE `+f.table.id+` = ?`, number).Scan)
	if errors.Is(err, sql.ErrNoRows) {
		return r, false, nil
	}
	return r, err == nil, err
}

// attach opens a connection, unless one is already open to the file that is now at the path.
func (f *File) attach(ctx context.Context) error {
	info, err := os.Stat(f.opts.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		f.seen, f.before = look{}, look{}
		return absent("there is no file %s; the application creates it", f.opts.Path)
	case err != nil:
		return err
	case info.IsDir():
		return fmt.Errorf("%w: %s is a directory; a container engine makes one when the file to mount is missing: remove it, and mount the directory of the database", ErrNoDatabase, f.opts.Path)
	case !info.Mode().IsRegular():
		return fmt.Errorf("%w: %s", ErrNoDatabase, f.opts.Path)
	case f.db != nil && f.handles.same(info):
		return f.judge(ctx)
	}
	if err := f.detach(); err != nil {
		return err
	}
	if on := platform.FileSystemOf(filepath.Dir(f.opts.Path)); on.Network && !f.opts.AllowNetworkFS {
		return fmt.Errorf("%w (%s): %s; put it on a disk of this machine, or set allow_network_fs if no other machine opens it", ErrNetworkFS, on.Name, f.opts.Path)
	}
	if !f.handles.same(info) && platform.IsMount(f.opts.Path) {
		return fmt.Errorf("%w: %s; mount its directory instead, in the application's container, too", ErrMounted, f.opts.Path)
	}
	if err := mayRead(f.opts.Path, info); err != nil {
		return err
	}
	if err := f.handles.open(info); err != nil {
		return err
	}
	f.before, f.handles.attached = f.handles.look(), true
	_, _ = sqlite.OFDLocking(true) // as the log's own database; it is one setting of the process
	dsn := "file:" + (&url.URL{Path: uriPath(f.opts.Path)}).EscapedPath() + "?mode=rw&_pragma=query_only(1)&_pragma=wal_autocheckpoint(0)" +
		fmt.Sprintf("&_pragma=busy_timeout(%d)", readTimeout.Milliseconds())
	if f.db, err = sql.Open("sqlite", dsn); err != nil {
		return err
	}
	f.db.SetMaxOpenConns(1)
	if f.conn, err = f.db.Conn(ctx); err == nil {
		err = f.judge(ctx)
	}
	switch store.Code(err) & 0xff {
	case sqlite3.SQLITE_NOTADB:
		return fmt.Errorf("%w, or an encrypted one: %s", ErrNoDatabase, f.opts.Path)
	}
	return err
}

func uriPath(path string) string {
	if path = filepath.ToSlash(path); !strings.HasPrefix(path, "/") {
		return "/" + path // C:/…
	}
	return path
}

// judge checks the table again if the schema has changed.
func (f *File) judge(ctx context.Context) error {
	var version int64
	if err := f.conn.QueryRowContext(ctx, `PRAGMA schema_version`).Scan(&version); err != nil {
		return err
	}
	if f.table != nil && version == f.schema {
		return nil
	}
	t, err := judge(ctx, f.conn, f.opts)
	if err == nil {
		f.table, f.schema = t, version
	}
	return err
}

// detach closes the connection. If it is the last one, SQLite puts the commits of the
// -wal into the file and removes it, as the application's own last close would have.
func (f *File) detach() error {
	var err error
	if f.conn != nil {
		err = f.conn.Close()
	}
	if f.db != nil {
		err = errors.Join(err, f.db.Close())
	}
	f.conn, f.db, f.table, f.handles.attached = nil, nil, nil, false
	f.handles.closeIndex() // not before: the system would drop the connection's locks
	return err
}

// Close releases the file.
func (f *File) Close() error {
	err := f.detach()
	f.handles.release()
	if f.notices != nil {
		f.notices.close()
		f.notices = nil
	}
	return err
}
