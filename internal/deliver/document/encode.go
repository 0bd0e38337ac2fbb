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

// Encode returns the JSON of NewEvent with the payload. An ordinary event needs no reflection and no decoding
// of its headers, which would be a twentieth of a delivery's work.
func Encode(r *outbox.Record) ([]byte, error) {
	if b := encodeOrdinary(r); b != nil {
		return b, nil
	}
	if _, err := r.Headers(); err != nil {
		return nil, err
	}
	return json.Marshal(NewEvent(r, true))
}

// encodeOrdinary returns nil for an event in which package json might escape, sort or leave out anything.
func encodeOrdinary(r *outbox.Record) []byte {
	plainNames := isPlain(r.EventID) && isPlain(r.AggregateType) && isPlain(r.AggregateID) && isPlain(r.Type)
	plainPayload := utf8.Valid(r.Payload) && !bytes.ContainsAny(r.Payload, "<>&") && !bytes.Contains(r.Payload, []byte("\xe2\x80")) // U+2028 and U+2029 begin so
	if r.ContentType != "application/json" || !plainNames || !plainPayload || !arePlainHeaders(r.RawHeaders) {
		return nil
	}
	b := make([]byte, 0, 320+len(r.AggregateID)+len(r.RawHeaders)+len(r.Payload))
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

// isPlain reports whether a text stands in JSON as it is.
func isPlain(text string) bool {
	return !strings.ContainsFunc(text, func(c rune) bool {
		return c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&'
	})
}

// arePlainHeaders reports whether a text is a compact object of plain strings, with rising keys.
func arePlainHeaders(text string) bool {
	text, opens := strings.CutPrefix(text, `{"`)
	text, closes := strings.CutSuffix(text, `"}`)
	before := ""
	for pair := range strings.SplitSeq(text, `","`) {
		key, value, isPair := strings.Cut(pair, `":"`)
		if !isPair || key <= before || !isPlain(key) || !isPlain(value) {
			return false
		}
		before = key
	}
	return opens && closes
}
