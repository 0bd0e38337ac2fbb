package intake

import (
	"cmp"
	"fmt"
	"strings"

	"outlog/outbox"
)

// columnOf gives the column for each field of an event, because operators know only the table.
var columnOf = map[string]string{"AggregateType": "aggregate_type", "AggregateID": "aggregate_id", "Type": "type", "Payload": "payload",
	"Headers": "headers", "ContentType": "content_type", "SchemaVersion": "schema_version"}

// reasonOf says why the log has refused a row, in terms of the table's columns.
func reasonOf(e *outbox.InvalidEventError) string {
	subject := cmp.Or(columnOf[e.Field], e.Field)
	if e.Value != "" {
		subject += fmt.Sprintf(" %q", e.Value)
	}
	return subject + " " + strings.Replace(e.Reason, "which ContentType", "which content_type", 1)
}
