package platform

import (
	"errors"
	"fmt"

	"golang.org/x/sys/windows"
)

// databaseFile is an open database file.
type databaseFile struct{ handle windows.Handle }

func openToLock(path string) (*databaseFile, error) {
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return nil, err
	}

	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	h, err := windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, share, nil, windows.OPEN_EXISTING, 0, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", path, err)
	}
	return &databaseFile{h}, nil
}

// lock locks a byte far from those that SQLite locks. It returns false if another owner
// has locked it.
func (f *databaseFile) lock() (bool, error) {
	const flags = windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY
	offset := &windows.Overlapped{OffsetHigh: 1 << 30}
	err := windows.LockFileEx(f.handle, flags, 0, 1, 0, offset)
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		return false, nil
	}
	return err == nil, err
}

// release closes the file, which unlocks it.
func (f *databaseFile) release() { _ = windows.CloseHandle(f.handle) }

// isOwnedUnderOtherName is not implemented on Windows, and returns false.
func isOwnedUnderOtherName(string) bool { return false }
