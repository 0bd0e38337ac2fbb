// Package received defines how a log stores the events that it has received from other services.
//
// An aggregate belongs to the service that appended it. So the stored aggregate id of a received event,
// its key, ends with the name of the source. Order, versions and timers follow the key, and thus apply to
// each source apart. Code that shows an event to a user calls AggregateID.
package received

import "strings"

// SourceHeader names the source of a received event, for handlers and receivers.
const SourceHeader = "outlog_source"

// separator precedes the source in a key. It is stored, so it must never change. Append refuses its
// control character.
const (
	separator    = "\x1efrom "
	separatorSQL = `(char(30) || 'from ')`
)

// Key returns the stored aggregate id of a source's aggregate.
func Key(aggregateID, source string) string { return aggregateID + separator + source }

// Split reverses Key. The source is "" for an aggregate of this log.
func Split(key string) (aggregateID, source string) {
	aggregateID, source, _ = strings.Cut(key, separator)
	return aggregateID, source
}

// AggregateID returns the id with which an event was appended.
func AggregateID(key string) string {
	aggregateID, _ := Split(key)
	return aggregateID
}

// Is reports whether a stored aggregate id is that of a received event.
func Is(key string) bool { return strings.Contains(key, separator) }

// These conditions are on a row of the log with the alias o.
const (
	IsSQL    = `instr(o.aggregate_id, ` + separatorSQL + `) > 0`
	IsOwnSQL = `instr(o.aggregate_id, ` + separatorSQL + `) = 0`
)

// MatchesSQL returns the condition that a key has an aggregate id, whatever its source. Both arguments are SQL
// expressions. An index on the key serves the condition.
func MatchesSQL(key, aggregateID string) string {
	prefix := aggregateID + ` || ` + separatorSQL
	return `(` + key + ` BETWEEN ` + aggregateID + ` AND ` + prefix + ` || '~'
		AND (` + key + ` = ` + aggregateID + ` OR ` + key + ` > ` + prefix + `))`
}
