package intake

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"outlog/outbox"
)

// columnOfField gives the column for each field of an event, because operators know only the table.
var columnOfField = map[string]string{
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
func refusalReason(err error) string {
	if invalid, ok := errors.AsType[*outbox.InvalidEventError](err); ok {
		subject := cmp.Or(columnOfField[invalid.Field], invalid.Field)
		if invalid.Value != "" {
			subject += fmt.Sprintf(" %q", invalid.Value)
		}
		return subject + " " + strings.Replace(invalid.Reason, "which ContentType", "which content_type", 1)
	}

	if errors.Is(err, outbox.ErrInvalidEvent) || errors.Is(err, outbox.ErrUnknownVersion) {
		return err.Error()
	}
	return ""
}
