package retention

import (
	"strings"
	"unicode/utf8"

	"outlog/outbox"
)

// commonColumns are the fields of an event that both formats write in the same way.
type columns struct {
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

// columnsOf returns an event's columns. Another program may have stored invalid UTF-8, which
// neither JSON nor a Parquet string can hold, so such bytes are replaced by U+FFFD. raw has the
// original bytes of the affected columns by name, and is nil if there are none.
func columnsOf(r *outbox.Record) (c columns, raw map[string][]byte) {
	c = columns{
		Position:         r.Position,
		EventID:          r.EventID,
		AggregateType:    r.AggregateType,
		AggregateID:      r.AggregateID,
		AggregateVersion: r.AggregateVersion,
		PreviousPosition: r.Previous,
		Type:             r.Type,
		SchemaVersion:    int64(r.SchemaVersion),
		ContentType:      r.ContentType,
		Headers:          r.RawHeaders,
	}

	textColumns := map[string]*string{
		"event_id":       &c.EventID,
		"aggregate_type": &c.AggregateType,
		"aggregate_id":   &c.AggregateID,
		"type":           &c.Type,
		"content_type":   &c.ContentType,
		"headers":        &c.Headers,
	}
	for name, text := range textColumns {
		if utf8.ValidString(*text) {
			continue
		}

		if raw == nil {
			raw = map[string][]byte{}
		}
		raw[name] = []byte(*text)
		*text = validText(*text)
	}
	return c, raw
}

func validText(s string) string { return strings.ToValidUTF8(s, "\ufffd") }
