// Package sqlcode reads SQLite's result code from an error.
package sqlcode

import (
	"errors"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"
)

// Of returns the extended SQLite result code of err, 0 if it has none.
func Of(err error) int {
	if e, ok := errors.AsType[*sqlite.Error](err); ok {
		return e.Code()
	}
	return 0
}

// ErrDamaged matches the damage that outlog's own checks find.
var ErrDamaged = errors.New("the log is damaged")

// IsDamaged reports whether err says that the database file is corrupt.
func IsDamaged(err error) bool {
	return Of(err)&0xff == sqlite3.SQLITE_CORRUPT || errors.Is(err, ErrDamaged)
}

// IsRefused reports whether err says that the operating system did not let SQLite
// open one of its files.
func IsRefused(err error) bool { return Of(err)&0xff == sqlite3.SQLITE_CANTOPEN }
