package appfile

import (
	"context"
	"database/sql"
	"errors"
	"io/fs"
	"os"
	"time"

	"modernc.org/sqlite"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
)

const (
	// copyPatience is how long CopyTo repeats a copy that the application's writes have spoiled.
	copyPatience = time.Minute

	pagesPerCopyStep = 1024
)

// ErrNeverIdle is returned by CopyTo if the file can be copied only between two writes, and has had no such pause.
var ErrNeverIdle = errors.New("its writes have not paused long enough for a copy")

// CopyTo writes a consistent copy of the file, which may have a -wal. It holds no lock that could make a write of
// the application wait or fail, except for the instant in which Windows probes one. It is safe for concurrent use.
func (f *File) CopyTo(ctx context.Context, to string) error {
	deadline := time.Now().Add(copyPatience)
	for {
		startedAt := time.Now()
		err := f.tryCopy(ctx, to)
		if _, mayPass := errors.AsType[unsafeReadError](err); !mayPass {
			return err
		}

		if time.Now().After(deadline) {
			if errors.Is(err, errChanged) {
				return ErrNeverIdle
			}
			return err
		}
		// The pause keeps repeated copies of a large file from occupying the disk.
		if !retry.Sleep(ctx, 10*time.Millisecond+4*time.Since(startedAt)) {
			return ctx.Err()
		}
	}
}

func (f *File) tryCopy(ctx context.Context, to string) error {
	for _, leftover := range []string{to, to + "-wal"} {
		if err := os.Remove(leftover); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := platform.CreateFile(to); err != nil {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.opts.Trim {
		_ = f.ensureOpen() // A command has not read the file yet. If it may not, it still copies the bytes.
	}

	path := platform.Resolve(f.opts.Path)
	if !f.sharesWAL(path) {
		return f.whileImporting(func() error { return copyUnlocked(ctx, path, to) })
	}

	original := f.handles.fileInfo
	err := f.whileImporting(func() error { return copyPages(ctx, path, to) })
	if !leadsTo(path, original) {
		return errReplaced
	}

	if f.handles.file != nil { // The application may have closed the file meanwhile.
		f.handles.mayNeedCleanup = true
		f.cleanUpWAL()
	}
	return err
}

// sharesWAL reports whether the file at path is in WAL mode, and the application sees the locks of outlog's reads.
func (f *File) sharesWAL(path string) bool {
	h := &f.handles
	if h.file == nil || !leadsTo(path, h.fileInfo) || !h.isWAL() {
		return false
	}
	if h.hasOtherConnection() || h.isReplicated() {
		return true
	}
	return h.sawLockWithin(longProofWindow) && h.checkMayWrite() == nil
}

// whileImporting releases f.mu during a copy, so that imports continue. It does not where closing the copy's
// descriptor would drop the locks of their reads.
func (f *File) whileImporting(copyFile func() error) error {
	if platform.CanReopenDatabase() {
		f.mu.Unlock()
		defer f.mu.Lock()
	}
	return copyFile()
}

// copyPages copies a file in WAL mode, whose readers never block a writer. Unlike VACUUM INTO, it keeps the rowids
// and the journal mode.
func copyPages(ctx context.Context, path, to string) error {
	defer platform.UseDatabase(path)()

	db, err := sql.Open("sqlite", platform.FileURI(path)+"?mode=ro&_pragma=busy_timeout(5000)")
	if err != nil {
		return err
	}
	defer db.Close()
	conn, err := db.Conn(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	// Within one read transaction, the application's commits do not restart the copy.
	_, err = conn.ExecContext(ctx, `BEGIN; SELECT count(*) FROM sqlite_schema`)
	if isBusy(err) {
		return errLocked
	}
	if err != nil {
		return err
	}

	return conn.Raw(func(driverConn any) error {
		source := driverConn.(interface {
			NewBackup(to string) (*sqlite.Backup, error)
		})
		backup, err := source.NewBackup(platform.FileURI(to) + "?_pragma=synchronous(off)")
		if err != nil {
			return err
		}
		return errors.Join(stepToEnd(ctx, backup), backup.Finish())
	})
}

func stepToEnd(ctx context.Context, backup *sqlite.Backup) error {
	for ctx.Err() == nil {
		hasMore, err := backup.Step(pagesPerCopyStep)
		if err != nil {
			return err
		}
		if !hasMore {
			return nil
		}
	}
	return ctx.Err()
}

// copyUnlocked copies the bytes, and returns errChanged if anything has written meanwhile. Without WAL, a read lock
// would block the application's commits.
func copyUnlocked(ctx context.Context, path, to string) error {
	h, err := observe(path)
	if err != nil {
		return err
	}
	defer h.release()

	before := h.readState()
	if err := h.checkNoWriter(); err != nil {
		return err
	}

	copyErr := platform.CopyFile(ctx, path, to)
	if before.WALSize > 0 {
		copyErr = errors.Join(copyErr, platform.CopyFile(ctx, path+"-wal", to+"-wal"))
	}

	// A copy that a writer has disturbed may fail in any way, or not at all.
	if err := h.checkNoWriter(); err != nil {
		return err
	}
	if h.readState().normalized() != before.normalized() {
		return errChanged
	}
	return copyErr
}

// checkNoWriter returns an error while the files may be between two consistent states.
func (h *fileHandles) checkNoWriter() error {
	if h.isWriteLocked() {
		return errChanged
	}
	return h.checkForeignWriter()
}

// observe opens a file to see its locks and commits, without claiming it.
func observe(path string) (*fileHandles, error) {
	file, err := openHandle(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}

	h := &fileHandles{configuredPath: path, path: path, file: file, isReadOnlyMount: true} // The -shm is only read too.
	if h.fileInfo, err = file.Stat(); err != nil {
		h.release()
		return nil, err
	}
	return h, nil
}
