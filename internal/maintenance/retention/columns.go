package retention

import (
	"strings"
	"unicode/utf8"

	"outlog/outbox"
)

// CommonColumns are the fields of an event that both formats write in the same way.
type CommonColumns struct {
	Position         int64  `json:"position" parquet:"position"`
	EventID          string `json:"event_id" parquet:"event_id"`
	AggregateType    string `json:"aggregate_type" parquet:"aggregate_type,dict"`
	AggregateID      string `json:"aggregate_id" parquet:"aggregate_id"`
	AggregateVersion int64  `json:"aggregate_version" parquet:"aggregate_version"`
	PreviousPosition int64  `json:"previous_position" parquet:"previous_position"`
	Type             string `json:"type" parquet:"type,dict"`
	SchemaVersion    int64  `json:"schema_version" parquet:"schema_version"`
	ContentType      string `json:"content_type" parquet:"content_type,dict"`
	Headers          string `json:"headers" parquet:"headers"` // a JSON object of strings
}

// ColumnsOf returns an event's columns. Another program may have stored invalid UTF-8, which
// neither JSON nor a Parquet string can hold, so such bytes are replaced by U+FFFD. raw has the
// original bytes of the affected columns by name, and is nil if there are none.
func ColumnsOf(event *outbox.Record) (columns CommonColumns, raw map[string][]byte) {
	columns = CommonColumns{
		Position:         event.Position,
		EventID:          event.EventID,
		AggregateType:    event.AggregateType,
		AggregateID:      event.AggregateID,
		AggregateVersion: event.AggregateVersion,
		PreviousPosition: event.Previous,
		Type:             event.Type,
		SchemaVersion:    int64(event.SchemaVersion),
		ContentType:      event.ContentType,
		Headers:          event.RawHeaders,
	}

	textColumns := map[string]*string{
		"event_id":       &columns.EventID,
		"aggregate_type": &columns.AggregateType,
		"aggregate_id":   &columns.AggregateID,
		"type":           &columns.Type,
		"content_type":   &columns.ContentType,
		"headers":        &columns.Headers,
	}
	for name, text := range textColumns {
		if utf8.ValidString(*text) {
			continue
		}

		if raw == nil {
			raw = map[string][]byte{}
		}
		raw[name] = []byte(*text)
		*text = toValidUTF8(*text)
	}
	return columns, raw
}

func toValidUTF8(s string) string { return strings.ToValidUTF8(s, "\ufffd") }
