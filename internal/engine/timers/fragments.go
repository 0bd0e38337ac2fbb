package timers

// These fragments let other packages include the timers in a query of the log. Unless a comment says otherwise,
// they include the cancelled timers.

const (
	// Table is the table's name, for asking whether a database that is not migrated has it.
	Table = "outlog_timers"

	// AnySQL selects one row if there is a timer.
	AnySQL = `SELECT 1 FROM outlog_timers LIMIT 1`

	// TypesSQL selects the type of each timer.
	TypesSQL = `SELECT type FROM outlog_timers`

	// EventsSQL is a table of the timers' events, with the columns that they share with outbox.
	EventsSQL = `(SELECT event_id, aggregate_type, aggregate_id, type, payload, headers FROM outlog_timers)`

	// OutsideLogSQL is like EventsSQL, without the events that the log has too. The column head is the log's last
	// position when the timer was set, and id is Timer.ID.
	OutsideLogSQL = `(
		SELECT id, head, event_id, aggregate_type, aggregate_id, type, schema_version, content_type, payload, headers
		FROM outlog_timers WHERE NOT in_log)`
)

// RecentTypesSQL selects the types of the timers that were set last. limit is an SQL expression.
func RecentTypesSQL(limit string) string {
	return `SELECT type FROM (` + TypesSQL + ` ORDER BY id DESC LIMIT ` + limit + `)`
}
