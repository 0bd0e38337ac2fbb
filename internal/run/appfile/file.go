package appfile

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlitefile"
	"outlog/internal/run/intake"
)

// File is an application's SQLite file. Its methods read the outbox table, and are meant for one
// goroutine. Another goroutine may read other tables through a Reader.
type File struct {
	opts Options
	follower

	// mu guards the remaining fields, which Readers use too.
	mu      sync.Mutex
	handles fileHandles

	// The connection is open only during a read or a write. Otherwise db and conn are nil.
	db   *sql.DB
	conn *sql.Conn
	mode string

	endUse func() // the result of platform.UseDatabase, while the connection is open

	// table caches the last inspection of the outbox table. It is valid while the schema is
	// unchanged.
	table           *outboxTable
	schemaSQL       string // The definitions of all objects in the file.
	schemaVersion   int64  // PRAGMA schema_version
	isSchemaChecked bool   // The open connection has compared schemaSQL with the file.

	isWAL             bool
	appWroteAt        time.Time        // When another program last changed the files.
	stampAfterRemoval sqlitefile.Stamp // It tells outlog's own last write from a write of the application.
}

// New returns the source for a file. It does no I/O.
func New(opts Options) (*File, error) {
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}

	f := &File{opts: opts, handles: fileHandles{configuredPath: opts.Path, path: opts.Path, skipsClaim: opts.Trim}}
	f.follower.file = f
	return f, nil
}

// Name returns the file's path.
func (f *File) Name() string { return f.opts.Path }

// Sync makes the rows that were read durable. The application may not have synced its commit,
// and an event must not be delivered while a power cut can still undo that commit.
func (f *File) Sync() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.handles.file == nil { // A Reader has closed the file.
		if err := f.ensureOpen(); err != nil {
			return err
		}
	}
	return f.handles.sync()
}

// ensureOpen checks that outlog may read the file at the configured path, and opens its handles.
// If the path leads to another file than before, it releases the old file first.
func (f *File) ensureOpen() error {
	info, err := statIdentity(f.opts.Path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		f.release()
		return absentErrorf("there is no file %s", f.opts.Path)
	case err != nil:
		return err
	case info.IsDir():
		return fmt.Errorf("%w: %s is a directory, which a container engine creates if the file to mount is missing; "+
			"remove it, and mount the directory of the database", ErrNoDatabase, f.opts.Path)
	case !info.Mode().IsRegular():
		return fmt.Errorf("%w: %s", ErrNoDatabase, f.opts.Path)
	}

	path := platform.Resolve(f.opts.Path)
	if !f.handles.isSameFile(info) { // An open file cannot move to another file system.
		if err := checkFileSystem(path, f.opts.Path, f.opts.AllowNetworkFS); err != nil {
			return err
		}
	}

	if err := checkUser(path, info); err != nil {
		return err
	}

	if f.handles.isSameFile(info) {
		f.handles.path = path
		return nil
	}

	f.release()
	if err := f.handles.open(path); err != nil {
		return err
	}
	f.restoreQuarantinedWAL()
	return nil
}

// checkFileSystem refuses a file on a network file system, and a file that is mounted alone.
func checkFileSystem(path, shownPath string, allowNetworkFS bool) error {
	fileSystem := platform.FileSystemOf(filepath.Dir(path))
	if fileSystem.Network && !allowNetworkFS {
		return fmt.Errorf("%w (%s): %s; put it on a disk of this machine, "+
			"or set allow_network_fs if no other machine opens it", ErrNetworkFS, fileSystem.Name, shownPath)
	}

	if platform.IsMount(path) {
		return fmt.Errorf("%w: %s; mount its directory instead, in the application's container, too",
			ErrMountedAlone, shownPath)
	}
	return nil
}

// The modes of a connection, as they are written in its URI.
const (
	// modeReadOnly cannot damage the file, whatever locks the application uses: it neither rolls
	// back a journal nor checkpoints the -wal.
	modeReadOnly = "ro"

	// modeImmutable reads a file in WAL mode that no program has open. It takes no locks, and
	// creates no -wal and no -shm, which only a writing connection could remove again.
	modeImmutable = "ro&immutable=1"

	// modePrivateIndex reads a -wal whose writer may not see outlog's locks. It builds the WAL
	// index in memory, because rebuilding the -shm would make that writer overwrite its own
	// commits.
	modePrivateIndex = "ro&readonly_shm=1"

	modeReadWrite = "rw"
)

// usesSharedIndex reports whether the open connection learns of commits through the -shm. In WAL
// mode, a read on any other connection is valid only if the files do not change meanwhile.
func (f *File) usesSharedIndex() bool { return f.isWAL && f.mode == modeReadOnly }

// quietPeriod is how long the files must be unchanged before a read that no lock protects. It
// exceeds the resolution of modification times, so any further write changes that time.
const quietPeriod = 20 * time.Millisecond

// chooseReadMode picks a connection mode in which a read cannot harm the application, even if the
// application does not see outlog's locks. Only a file in WAL mode needs this care, because there
// an ordinary reader creates or rebuilds the -shm.
//
// It also returns the state of the files on which the choice is based. If no mode is safe, it waits
// once for a pause in the writes, and returns errChanged if that does not help.
func (f *File) chooseReadMode() (string, fileState, error) {
	h := &f.handles
	for hasWaited := false; h.isWAL(); hasWaited = true {
		state := h.readState()
		isQuiet := state.IsUnchangedFor(quietPeriod)
		appIsConnected := h.hasOtherConnection()
		appJustRemovedWAL := !appIsConnected && !isQuiet && state.WALSize == 0
		appJustClosedFile := h.hasClosingConnection() || appJustRemovedWAL
		needsWAL := appIsConnected || h.walMayHaveCommits(state.Stamp)

		switch {
		case appJustClosedFile && !hasWaited:
			// The application may be about to reopen or replace the file. An immutable read
			// disturbs neither, so it is worth waiting for.
			h.waitForQuiet()
		case appIsConnected || h.isReplicated():
			// The application's connection holds a visible lock, so this is ordinary SQLite. Or the
			// replica keeps the -shm in use, so that a read does not rebuild it.
			return modeReadOnly, state, nil
		case isQuiet && !needsWAL:
			// All commits are in the database file, so the read needs no -wal and no -shm.
			return modeImmutable, state, nil
		case !h.isReadOnlyMount && h.sawLockWithin(longProofWindow) && h.checkMayWrite() == nil:
			// The application has closed the file, but its locks were visible when it last wrote.
			return modeReadOnly, state, nil
		case h.shm != nil && needsWAL:
			// A writer whose locks are invisible may be using the -shm, so leave that file alone.
			return modePrivateIndex, state, nil
		case isQuiet:
			// There is no -shm to damage, and SQLite cannot read the -wal without creating one.
			return modeReadOnly, state, nil
		case hasWaited:
			return "", state, errChanged
		default:
			h.waitForQuiet()
		}
	}
	return modeReadOnly, h.readState(), nil
}

// waitForQuiet returns when the files have been unchanged for quietPeriod, or after twice that
// time. Each poll is also a chance to see the application hold a lock (see lockProof).
func (h *fileHandles) waitForQuiet() {
	for deadline := time.Now().Add(2 * quietPeriod); time.Now().Before(deadline); {
		time.Sleep(fastPollInterval)
		if h.readState().IsUnchangedFor(quietPeriod) {
			return
		}
	}
}

// readTimeout is how long a read waits for a lock.
const readTimeout = time.Second

// connect opens a connection to the file that ensureOpen has found. SQLite opens the -wal and takes
// its locks only at the first read. The caller must call disconnect, even after an error.
func (f *File) connect(ctx context.Context, mode string) (err error) {
	f.mode = mode
	f.endUse = platform.UseDatabase(f.handles.path)
	busyTimeout := intake.LockTimeout(ctx, readTimeout)
	dsn := fmt.Sprintf("%s?mode=%s&_pragma=wal_autocheckpoint(0)&_pragma=busy_timeout(%d)",
		platform.FileURI(f.handles.path), mode, busyTimeout.Milliseconds())
	if f.db, err = sql.Open("sqlite", dsn); err != nil {
		return err
	}

	f.db.SetMaxOpenConns(1)
	f.handles.isConnected = mode != modeImmutable
	f.conn, err = f.db.Conn(ctx)
	return err
}

// disconnect closes the connection.
func (f *File) disconnect() (err error) {
	if f.conn != nil {
		err = f.conn.Close()
	}
	if f.db != nil {
		err = errors.Join(err, f.db.Close())
	}

	f.conn = nil
	f.db = nil
	f.isSchemaChecked = false
	f.handles.isConnected = false

	if f.endUse != nil {
		f.endUse()
	}

	// Next to another connection of this process, each read would leave a descriptor that waits to be closed.
	if !platform.IsDatabaseUsed(f.handles.path) {
		f.handles.closeSHM()
	}
	return err
}

// withWriteConnection opens f.conn for writing, calls do, and closes it again. The caller must have
// checked that writing is safe (checkMayWrite). That check applies only to the file that was open
// at the time, so do is not called if the file has been replaced.
func (f *File) withWriteConnection(ctx context.Context, do func() error) error {
	h := &f.handles
	if err := h.checkForeignWriter(); err != nil {
		return err
	}

	connectAndRun := func() error {
		if err := f.connect(ctx, modeReadWrite); err != nil {
			return err
		}
		if err := h.checkNotReplaced(); err != nil {
			return err
		}
		return do()
	}
	err := connectAndRun()
	err = errors.Join(err, f.disconnect())

	// Give the lock proof the file's new state, so that it does not mistake outlog's own write for
	// a change by the application.
	h.proof.stamp = h.stamp()
	return err
}

// cleanUpWAL checkpoints and removes a -wal that outlog's read has left behind. SQLite removes the
// -wal when the last connection closes, but only if that connection may write. So cleanUpWAL opens
// and closes a writing connection.
//
// While another program or the replica is connected, the work is left for a later call. If writing may be unsafe,
// the -wal stays.
func (f *File) cleanUpWAL() {
	h := &f.handles
	if !h.mayNeedCleanup || h.hasOtherConnection() || h.isReplicated() {
		return
	}
	h.mayNeedCleanup = false

	if _, err := os.Stat(h.path + "-wal"); err != nil {
		return
	}
	if err := h.checkMayWrite(); err != nil {
		return
	}

	ctx := context.Background()
	err := f.withWriteConnection(ctx, func() error {
		if _, err := f.takeReadLock(ctx, f.conn); err != nil {
			return err
		}
		if h.stamp().WALSize == 0 {
			return nil
		}
		if err := h.checkNotReplaced(); err != nil {
			return err
		}

		// Closing the connection would checkpoint too, but would lock the application out until
		// the disk has finished.
		_, err := f.conn.ExecContext(ctx, `PRAGMA wal_checkpoint(PASSIVE)`)
		return err
	})
	if err != nil && !isBusy(err) && !errors.Is(err, errReplaced) {
		f.opts.Logger.Warn("the application's file was not closed cleanly", "error", err)
	}
}
