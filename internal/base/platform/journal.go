package platform

import "os"

// Values of the file format's version in the header of an SQLite file.
const (
	RollbackJournal    = 1
	writeVersionOffset = 18 // offset of the writer's
)

// Journal returns the file format's version in the header of an SQLite file, which tells a
// rollback journal from a write-ahead log. It returns 0 for a file that cannot be read. The
// process must not have the file open, because closing it would release SQLite's locks.
func Journal(path string) byte {
	f, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer f.Close()
	var version [1]byte
	_, _ = f.ReadAt(version[:], writeVersionOffset)
	return version[0]
}

// IsBackup reports whether a log was made by `outlog backup` and has not been opened since:
// every other log has a write-ahead log.
func IsBackup(path string) bool { return Journal(path) == RollbackJournal }
