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
	"sync"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/source/intake"
)

// File is an application's SQLite file. Its methods read the outbox table, and serve one
// goroutine. Another goroutine may read other tables through a Reader.
type File struct {
	opts Options
	follower

	mu       sync.Mutex // guards the rest, which a Reader shares
	handles  handles
	db       *sql.DB // nil except during a read or a write
	conn     *sql.Conn
	mode     string
	table    *table // as it was last checked, with
	defined  string // the definitions of the whole schema, and
	schema   int64  // PRAGMA schema_version
	checked  bool   // by the open connection
	isWAL    bool
	appWrote time.Time // when the files were last changed by another program
	ownWrite stamp     // what the last removal left behind
}

// New returns the source for a file. It does no I/O.
func New(o Options) (*File, error) {
	o, err := o.withDefaults()
	if err != nil {
		return nil, err
	}
	f := &File{opts: o, handles: handles{name: o.Path, path: o.Path, unclaimed: o.Trim}}
	f.follower.file = f
	return f, nil
}

// Name returns the file's path.
func (f *File) Name() string { return f.opts.Path }

// Sync makes the rows that were read durable. The application may not have synced its commit,
// and an event must not be delivered if a power cut can still undo its order.
func (f *File) Sync() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.handles.file == nil { // the file's other reader has released it
		if err := f.locate(); err != nil {
			return err
		}
	}
	return f.handles.sync()
}

// locate opens the handles of the file that the path now leads to, unless they are open.
func (f *File) locate() error {
	info, err := identify(f.opts.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		f.release()
		return absent("there is no file %s", f.opts.Path)
	case err != nil:
		return err
	case info.IsDir():
		return fmt.Errorf("%w: %s is a directory; a container engine makes one when the file to mount is missing: remove it, and mount the directory of the database", ErrNoDatabase, f.opts.Path)
	case !info.Mode().IsRegular():
		return fmt.Errorf("%w: %s", ErrNoDatabase, f.opts.Path)
	}
	path := platform.Resolve(f.opts.Path)
	if !f.handles.same(info) { // an open file stays on its file system
		if on := platform.FileSystemOf(filepath.Dir(path)); on.Network && !f.opts.AllowNetworkFS {
			return fmt.Errorf("%w (%s): %s; put it on a disk of this machine, or set allow_network_fs if no other machine opens it", ErrNetworkFS, on.Name, f.opts.Path)
		}
		if platform.IsMount(path) {
			return fmt.Errorf("%w: %s; mount its directory instead, in the application's container, too", ErrMounted, f.opts.Path)
		}
	}
	if err := mayRead(path, info); err != nil {
		return err
	}
	if f.handles.same(info) {
		f.handles.path = path
		return nil
	}
	f.release()
	if err := f.handles.open(path); err != nil {
		return err
	}
	f.putBack()
	return nil
}

// Modes of a connection.
const (
	// readOnly cannot damage the file, whatever locks the application uses: it neither plays
	// back a journal nor moves the -wal into the file.
	readOnly = "ro"
	// atRest is readOnly for a file in WAL mode that no program has open. It creates no -wal and
	// no -shm, which only a writing connection could remove again. It takes no locks.
	atRest = "ro&immutable=1"
	// apart is readOnly for a -wal whose writer may not see outlog's locks. It builds its index in
	// memory, because rebuilding -shm under that writer would make it overwrite its own commits.
	apart     = "ro&readonly_shm=1"
	readWrite = "rw"
)

// sharesIndex reports whether the open connection learns of commits through -shm. A read on any
// other connection to a file in WAL mode counts only if the files do not change meanwhile.
func (f *File) sharesIndex() bool { return f.isWAL && f.mode == readOnly }

// restTime is how old the file's last change must be for a read that no lock protects. It exceeds
// the resolution of file times, so that a further change gives another time.
const restTime = 20 * time.Millisecond

// readMode chooses the mode of a connection for reading the located file. It also returns the state
// of the files on which it has based that choice.
func (f *File) readMode() (string, look, error) {
	h := &f.handles
	for waited := false; h.isWAL(); waited = true {
		l := h.look()
		rests, joinable := l.unchangedFor(restTime), h.othersConnected()
		// An application that has just closed the file may be about to open or replace it. A read
		// at rest disturbs neither, so it is worth a wait.
		justClosed := h.othersClose() || (!joinable && !rests && l.walSize == 0)
		switch {
		case justClosed && !waited:
			h.awaitRest()
		case joinable:
			return readOnly, l, nil
		case rests && l.walSize == 0:
			return atRest, l, nil
		case !h.readOnly && h.lockedWithin(sameBurst) && h.whyNotWritable() == nil:
			return readOnly, l, nil
		case h.index != nil && l.walSize > 0:
			return apart, l, nil
		case rests: // there is no -shm to damage, and SQLite cannot read the -wal without creating one
			return readOnly, l, nil
		case waited:
			return "", l, errChanged
		default:
			h.awaitRest()
		}
	}
	return readOnly, h.look(), nil
}

// awaitRest returns when the files have not changed for restTime, or after twice that time. It
// collects proof of shared locks meanwhile.
func (h *handles) awaitRest() {
	for end := time.Now().Add(2 * restTime); time.Now().Before(end); {
		time.Sleep(lookSoon)
		if h.look().unchangedFor(restTime) {
			return
		}
	}
}

// readTimeout is how long a read waits for a lock.
const readTimeout = time.Second

// connect opens a connection to the located file. SQLite opens the -wal and takes its locks only
// with the first read. The caller must call shut, also after an error.
func (f *File) connect(ctx context.Context, mode string) (err error) {
	f.mode = mode
	dsn := fmt.Sprintf("file:%s?mode=%s&_pragma=wal_autocheckpoint(0)&_pragma=busy_timeout(%d)",
		(&url.URL{Path: uriPath(f.handles.path)}).EscapedPath(), mode, intake.LockWait(ctx, readTimeout).Milliseconds())
	if f.db, err = sql.Open("sqlite", dsn); err != nil {
		return err
	}
	f.db.SetMaxOpenConns(1)
	f.handles.connected = mode != atRest
	f.conn, err = f.db.Conn(ctx)
	return err
}

// uriPath returns an absolute path as it stands in a file: URI.
func uriPath(path string) string {
	path = filepath.ToSlash(strings.TrimPrefix(path, `\\?\`))
	switch {
	case strings.HasPrefix(path, "//"): // a share, whose server must not be taken for the URI's host
		return "//" + path
	case !strings.HasPrefix(path, "/"): // C:/…
		return "/" + path
	}
	return path
}

// shut closes the connection.
func (f *File) shut() (err error) {
	if f.conn != nil {
		err = f.conn.Close()
	}
	if f.db != nil {
		err = errors.Join(err, f.db.Close())
	}
	f.conn = nil
	f.db = nil
	f.checked = false
	f.handles.connected = false
	f.handles.closeIndex() // not before: the system would drop the connection's locks
	return err
}

// write runs do on a connection that may write. The caller has proof of shared locks, which holds
// only for the located file.
func (f *File) write(ctx context.Context, do func() error) error {
	h := &f.handles
	if err := h.checkForeignWriter(); err != nil {
		return err
	}
	err := f.connect(ctx, readWrite)
	if err == nil {
		err = h.checkInPlace()
	}
	if err == nil {
		err = do()
	}
	err = errors.Join(err, f.shut())
	h.proof.stamp = h.stamp()
	return err
}

// tidy moves the commits of the -wal into the file and removes it, as the application's last close
// would have done if it had not fallen into a read. It waits for a later call while another program
// is connected, and does nothing without proof of shared locks.
func (f *File) tidy() {
	h := &f.handles
	if !h.mayOweTidy || h.othersConnected() {
		return
	}
	h.mayOweTidy = false
	if _, err := os.Stat(h.path + "-wal"); err != nil || h.whyNotWritable() != nil {
		return
	}
	ctx := context.Background()
	err := f.write(ctx, func() error {
		if _, err := f.lock(ctx, f.conn); err != nil {
			return err
		}
		if h.stamp().walSize == 0 {
			return nil
		}
		if err := h.checkInPlace(); err != nil {
			return err
		}
		// The close would do this too, but would lock the application out until the disk has answered.
		_, err := f.conn.ExecContext(ctx, `PRAGMA wal_checkpoint(PASSIVE)`)
		return err
	})
	if err != nil && !isBusy(err) && !errors.Is(err, errReplaced) {
		f.opts.Logger.Warn("the application's file was not closed cleanly", "error", err)
	}
}
