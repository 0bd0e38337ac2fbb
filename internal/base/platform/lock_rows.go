package platform

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/gofrs/flock"

	"outlog/internal/base/datadir"
)

// rowsLockPath returns the file that is locked while a log's backup copies the application's files.
func rowsLockPath(dbPath string) string { return datadir.KeepRows.Of(Resolve(dbPath)) }

// KeepRows makes AreRowsKept true in every process, until release is called or this process ends.
func KeepRows(ctx context.Context, dbPath string) (release func(), err error) {
	// The service must be able to open a file that root's command has created. TryLockContext reports other errors.
	if file, err := os.OpenFile(rowsLockPath(dbPath), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600); err == nil {
		giveToFolderOwner(file)
		_ = file.Close()
	}

	lock := flock.New(rowsLockPath(dbPath), flock.SetPermissions(0o600))
	if _, err := lock.TryLockContext(ctx, lockRetryInterval); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return func() { _ = lock.Close() }, nil
}

// AreRowsKept reports whether a backup forbids deleting the rows that a log has imported.
func AreRowsKept(dbPath string) (bool, error) {
	probe := flock.New(rowsLockPath(dbPath), flock.SetFlag(os.O_RDONLY))
	isFree, err := probe.TryRLock()
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return !isFree, errors.Join(err, probe.Close())
}
