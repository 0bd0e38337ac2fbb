package platform

import "os"

const (
	// RollbackJournal is the result of JournalFormat for a database that is not in WAL mode.
	RollbackJournal = 1

	writeVersionOffset = 18
)

// JournalFormat returns the write version in an SQLite file's header: 1 for a rollback journal, 2
// for WAL, or 0 if the file cannot be read.
func JournalFormat(path string) byte {
	f, err := os.Open(path)
	if err != nil {
		return 0
	}
	defer CloseDatabaseFile(path, f)

	var version [1]byte
	_, _ = f.ReadAt(version[:], writeVersionOffset)
	return version[0]
}

// IsBackup reports whether a log was made by `outlog backup` and has not been opened since. Every
// other log is in WAL mode.
func IsBackup(path string) bool { return JournalFormat(path) == RollbackJournal }
