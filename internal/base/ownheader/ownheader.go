// Package ownheader names headers that outlog itself sets on an event, and checks their values.
package ownheader

import (
	"regexp"
	"time"
)

// Supersedes is the header that outbox.Event.Supersedes sets. Its value is the writer's time.
const Supersedes = "outlog_supersedes"

// ReaderVersion has the schema version that a reader of the event must know: the last one that
// changed more than adding fields. Only the events of a versioned definition have it, from version 2 on.
const ReaderVersion = "outlog_reader_version"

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
