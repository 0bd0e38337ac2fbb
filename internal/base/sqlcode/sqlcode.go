// Package sqlcode reads SQLite's result code from an error, and quotes its identifiers.
package sqlcode

import (
	"errors"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"
)

// Of returns the extended SQLite result code of err, or 0 if it has none. The lowest byte is the
// primary result code.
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

// IsCantOpen reports whether err says that SQLite could not open one of its files.
func IsCantOpen(err error) bool { return Of(err)&0xff == sqlite3.SQLITE_CANTOPEN }
