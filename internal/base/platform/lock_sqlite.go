package platform

import (
	"cmp"
	"os"
	"runtime"

	"modernc.org/sqlite"
)

// errEnableOFD is the result of switching SQLite to open file description (OFD) locks, which only
// Linux has. With POSIX locks, closing any descriptor of a database releases SQLite's locks too.
// Another program may then delete the write-ahead log while this process still uses it.
//
// The switch is made during package initialization, because the kind of lock cannot change once
// any part of the program has opened a database.
var _, errEnableOFD = sqlite.OFDLocking(Linux)

// CheckOFDLocks returns an error if SQLite has to use POSIX locks on Linux. It returns nil on other
// systems, which have no alternative. Call it after opening a database, because only then does the
// driver know whether the kernel and the file system support OFD locks.
func CheckOFDLocks() error {
	if !Linux || sqlite.OFDLockingEnabled() {
		return nil
	}
	return cmp.Or(errEnableOFD, sqlite.ErrOFDLockingUnavailable)
}

// CanReopenDatabase reports whether this process can open and close a database file directly,
// without releasing the locks that SQLite holds on it.
func CanReopenDatabase() bool {
	return runtime.GOOS == "windows" || (Linux && sqlite.OFDLockingEnabled())
}

// CreateFile creates an empty file that only its owner may read. It fails without opening the file
// if it exists, because closing it again would release SQLite's POSIX locks.
func CreateFile(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	return f.Close()
}
