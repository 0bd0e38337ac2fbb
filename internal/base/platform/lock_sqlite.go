package platform

import (
	"cmp"
	"os"
	"runtime"

	"modernc.org/sqlite"
)

// errEnableOFD is the result of switching SQLite to open-file-description locks, which only Linux
// has. With POSIX locks, any close of a database file elsewhere in the process drops SQLite's,
// and another program may then delete the write-ahead log under this one. The kind is fixed by
// the first file that any part of the program opens with the library, so it is chosen when the
// package is initialised.
var _, errEnableOFD = sqlite.OFDLocking(Linux)

// FragileLocks returns why SQLite's locks in this process end when any part of it closes
// the database file, nil if they do not or no others exist. Ask when a file is open:
// only then does the library know whether the kernel and the file system have them.
func FragileLocks() error {
	if !Linux || sqlite.OFDLockingEnabled() {
		return nil
	}
	return cmp.Or(errEnableOFD, sqlite.ErrOFDLockingUnavailable)
}

// MayLook reports whether this process may open a database file beside SQLite and close it
// again. Elsewhere that would end SQLite's locks.
func MayLook() bool {
	return runtime.GOOS == "windows" || (Linux && sqlite.OFDLockingEnabled())
}

// CreateFile makes an empty file that only its owner may read. It never opens one
// that is there: closing that again would drop SQLite's locks where it has POSIX ones.
func CreateFile(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}
