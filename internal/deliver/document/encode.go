package document

import (
	"bytes"
	"encoding/json"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"outlog/outbox"
)

// Encode returns a record's document, including its payload, as JSON. Most events take a fast
// path without reflection or decoding of headers, which saves about 5 % of a delivery's work.
func Encode(r *outbox.Record) ([]byte, error) {
	if b := encodeFast(r); b != nil {
		return b, nil
	}

	if _, err := r.Headers(); err != nil {
		return nil, err
	}
	return json.Marshal(NewEvent(r, true))
}

// encodeFast builds the document by concatenation. It returns nil if the result might differ
// from that of json.Marshal, which escapes characters, sorts keys and omits empty fields.
func encodeFast(r *outbox.Record) []byte {
	const lineSeparatorPrefix = "\xe2\x80" // U+2028 and U+2029 start with these bytes.
	plainNames := isPlain(r.EventID) && isPlain(r.AggregateType) && isPlain(r.AggregateID) && isPlain(r.Type)
	plainPayload := utf8.Valid(r.Payload) &&
		!bytes.ContainsAny(r.Payload, "<>&") &&
		!bytes.Contains(r.Payload, []byte(lineSeparatorPrefix))
	if r.ContentType != "application/json" || !plainNames || !plainPayload || !arePlainHeaders(r.RawHeaders) {
		return nil
	}

	const otherFieldsBytes = 320 // This estimate covers the keys and the short values.
	b := make([]byte, 0, otherFieldsBytes+len(r.AggregateID)+len(r.RawHeaders)+len(r.Payload))
	b = strconv.AppendInt(append(b, `{"position":`...), r.Position, 10)
	b = append(append(b, `,"event_id":"`...), r.EventID...)
	b = append(append(b, `","aggregate_type":"`...), r.AggregateType...)
	b = append(append(b, `","aggregate_id":"`...), r.AggregateID...)
	b = strconv.AppendInt(append(b, `","aggregate_version":`...), r.AggregateVersion, 10)
	b = append(append(b, `,"type":"`...), r.Type...)
	b = strconv.AppendInt(append(b, `","schema_version":`...), int64(r.SchemaVersion), 10)
	b = append(append(b, `,"content_type":"application/json","headers":`...), r.RawHeaders...)
	b = r.CreatedAt.AppendFormat(append(b, `,"created_at":"`...), time.RFC3339Nano)

	out := bytes.NewBuffer(append(b, `","payload":`...))
	if json.Compact(out, r.Payload) != nil {
		return nil
	}
	return append(out.Bytes(), '}')
}

// isPlain reports whether text is printable ASCII that json.Marshal would not escape.
func isPlain(text string) bool {
	return !strings.ContainsFunc(text, func(c rune) bool {
		return c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&'
	})
}

// arePlainHeaders reports whether text is a compact JSON object with sorted keys, whose keys
// and values are strings that need no escaping.
func arePlainHeaders(text string) bool {
	text, hasOpeningBrace := strings.CutPrefix(text, `{"`)
	text, hasClosingBrace := strings.CutSuffix(text, `"}`)

	previousKey := ""
	for pair := range strings.SplitSeq(text, `","`) {
		key, value, isPair := strings.Cut(pair, `":"`)
		if !isPair || key <= previousKey || !isPlain(key) || !isPlain(value) {
			return false
		}
		previousKey = key
	}
	return hasOpeningBrace && hasClosingBrace
}
