package sqlitefile

// The bytes of a database file that SQLite locks.
const (
	LockRangeStart = 0x40000000
	LockRangeSize  = 512
)

// IsInUse reports whether a program is seen to have an SQLite file open. The caller must not have it open.
func IsInUse(path string) bool {
	if isOpen, isCertain := IsOpenAnywhere(path); isCertain {
		return isOpen
	}
	return isLocked(path) // Without WAL, an idle connection holds no lock, and is not seen here.
}
