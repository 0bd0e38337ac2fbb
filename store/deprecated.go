package store

import (
	"errors"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
)

// SyncDir flushes a directory to disk, so that the names of new files in it survive a power loss.
//
// Deprecated: it is meant for outlog itself.
func SyncDir(dir string) error {
	return platform.SyncDir(dir)
}

// Code returns the extended SQLite result code of err, 0 if it has none.
//
// Deprecated: it is meant for outlog itself.
func Code(err error) int {
	return sqlcode.Of(err)
}

// IsDamaged reports whether err says that the database file is corrupt.
//
// Deprecated: it is meant for outlog itself.
func IsDamaged(err error) bool {
	return sqlcode.IsDamaged(err)
}

// IsRefused reports whether err says that the operating system did not let SQLite open one of its
// files.
//
// Deprecated: it is meant for outlog itself.
func IsRefused(err error) bool {
	return sqlcode.IsCantOpen(err)
}

// IsReadOnly reports whether err says that the file, or its file system, cannot
// be written.
//
// Deprecated: it is meant for outlog itself.
func IsReadOnly(err error) bool {
	return primaryCode(err) == sqlite3.SQLITE_READONLY || errors.Is(err, ErrReadOnlyFS)
}
