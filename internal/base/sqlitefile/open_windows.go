package sqlitefile

import (
	"errors"
	"io/fs"

	"golang.org/x/sys/windows"
)

// IsOpenAnywhere reports whether any process has a file open. Only then does Windows refuse to open
// it without sharing.
func IsOpenAnywhere(path string) (isOpen, isCertain bool) {
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return false, false
	}

	fd, err := windows.CreateFile(name, windows.GENERIC_READ, 0, nil, windows.OPEN_EXISTING, 0, 0)
	if errors.Is(err, windows.ERROR_SHARING_VIOLATION) {
		return true, true
	}
	if err != nil {
		return false, errors.Is(err, fs.ErrNotExist)
	}
	_ = windows.CloseHandle(fd)
	return false, true
}

// isLocked is not needed, because Windows always tells whether a file that can be read is open.
func isLocked(string) bool { return false }
