package private

import (
	"regexp"
	"time"
)

// sqliteTimePattern excludes the forms that time.Parse accepts and SQLite cannot read, such as a
// decimal comma.
var sqliteTimePattern = regexp.MustCompile(`T\d\d:[\d:.]+(Z|[+-](0\d|1[0-4]):[0-5]\d)$`)

// IsSQLiteTime reports whether a header's value is an RFC 3339 time that SQLite can read too. The
// trigger that supersedes events needs that.
func IsSQLiteTime(value string) bool {
	if _, err := time.Parse(time.RFC3339Nano, value); err != nil {
		return false
	}
	return sqliteTimePattern.MatchString(value)
}
