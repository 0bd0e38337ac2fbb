package intake

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"outlog/outbox"
)

// columnOf gives the column for each field of an event, because operators know only the table.
var columnOf = map[string]string{
	"AggregateType": "aggregate_type",
	"AggregateID":   "aggregate_id",
	"Type":          "type",
	"Payload":       "payload",
	"Headers":       "headers",
	"ContentType":   "content_type",
	"SchemaVersion": "schema_version",
}

// refusalReason explains why the log has refused a row's event, using the table's column names. It
// returns "" if err is not such a refusal.
func whyRefused(err error) string {
	if e, ok := errors.AsType[*outbox.InvalidEventError](err); ok {
		subject := cmp.Or(columnOf[e.Field], e.Field)
		if e.Value != "" {
			subject += fmt.Sprintf(" %q", e.Value)
		}
		return subject + " " + strings.Replace(e.Reason, "which ContentType", "which content_type", 1)
	}

	if errors.Is(err, outbox.ErrInvalidEvent) || errors.Is(err, outbox.ErrUnknownVersion) {
		return err.Error()
	}
	return ""
}
