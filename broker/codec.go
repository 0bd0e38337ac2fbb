package broker

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/outbox"
	"outlog/relay"
)

// The headers of a message: the CloudEvents NATS binding in binary mode, and outlog's own for
// fields without a CloudEvents attribute. The body is the payload, byte for byte. Values are
// percent-encoded as the binding says.
//
// A usual message is delivered with at most 14 headers, the two of NATS included: a
// fifteenth makes the client library's header map grow once more, and reading a header
// then takes 1.7 times as long. So the aggregate type is in ce-source alone, usual
// values are left out, and Record.Previous, which only the log can follow, is not
// carried.
const (
	hdrSpecVersion = "ce-specversion"     // always "1.0"
	hdrID          = "ce-id"              // the event's ULID
	hdrSource      = "ce-source"          // outlog/<log id>/<aggregate type>, a relative URI
	hdrType        = "ce-type"            // the event type
	hdrSubject     = "ce-subject"         // the aggregate id; absent when empty
	hdrTime        = "ce-time"            // created_at, RFC 3339 in UTC with microseconds
	hdrContentType = "ce-datacontenttype" // a content-type header could be taken for structured mode

	hdrLog       = "outlog-log"            // id of the log that the event belongs to
	hdrPosition  = "outlog-position"       // place in the log
	hdrPrev      = "outlog-prev"           // position of the outlog message before it on the stream; absent for the first
	hdrVersion   = "outlog-version"        // aggregate version
	hdrSchema    = "outlog-schema-version" // version of the payload's schema; absent when 1
	hdrHeaders   = "outlog-headers"        // the event's own headers as the log holds them; absent when {}
	hdrCreatedAt = "outlog-created-at"     // microseconds since 1970, only when RFC 3339 has no such year
)

// timeLayout is RFC 3339 with exactly six digits, so that equal times are equal
// bytes.
const timeLayout = "2006-01-02T15:04:05.000000Z07:00"

// maxToken bounds a subject token. A name of 128 bytes, the longest the log
// accepts, always fits: three bytes for each of its own.
const maxToken = 400

// subject is where a record is published: <prefix>.<aggregate type>.<event type>.
// It never holds the aggregate id: the server keeps every subject in memory.
func subject(prefix string, r *outbox.Record) string {
	return prefix + "." + token(r.AggregateType, maxToken) + "." + token(r.Type, maxToken)
}

// setHeader makes h the header of m. h may be that of another message, whose memory it reuses.
// expect is the value of Nats-Expected-Last-Sequence.
func setHeader(h nats.Header, m *relay.Message, expect string) {
	r := &m.Record
	set := func(name, value string) {
		if value == "" {
			delete(h, name)
		} else if old := h[name]; len(old) == 1 {
			old[0] = value
		} else {
			h[name] = []string{value}
		}
	}
	set(hdrSpecVersion, "1.0")
	set(hdrID, escape(r.EventID, headerSafe))
	set(hdrSource, escape("outlog/"+escape(m.LogID, tokenSafe)+"/"+escape(r.AggregateType, tokenSafe), headerSafe))
	set(hdrType, escape(r.Type, headerSafe))
	set(hdrSubject, escape(r.AggregateID, headerSafe))
	set(hdrContentType, escape(r.ContentType, headerSafe))
	set(hdrLog, escape(m.LogID, headerSafe))
	set(hdrPosition, strconv.FormatInt(r.Position, 10))
	set(hdrPrev, omit(m.Prev, 0))
	set(hdrVersion, strconv.FormatInt(r.AggregateVersion, 10))
	set(hdrSchema, omit(int64(r.SchemaVersion), 1))
	set(hdrExpected, expect)
	if at := r.CreatedAt.UTC(); at.Year() >= 0 && at.Year() <= 9999 {
		set(hdrTime, at.Format(timeLayout))
		set(hdrCreatedAt, "")
	} else {
		set(hdrTime, "")
		set(hdrCreatedAt, strconv.FormatInt(at.UnixMicro(), 10))
	}
	switch r.RawHeaders {
	case "":
		set(hdrHeaders, noHeaders)
	case "{}":
		set(hdrHeaders, "")
	default:
		set(hdrHeaders, escape(r.RawHeaders, jsonSafe))
	}
}

// noHeaders stands for RawHeaders that are empty, because an absent header stands
// for the usual {}. No other text is written like it: the '%' of a text becomes
// %25.
const noHeaders = "%"

// omit formats n, or returns "" if n is the value that an absent header stands for.
func omit(n, absent int64) string {
	if n == absent {
		return ""
	}
	return strconv.FormatInt(n, 10)
}

// decode reads a message back. A message that no outlog relay wrote, or that is
// damaged in a field the log needs, comes back empty: its LogID is "". data may be nil.
func decode(h nats.Header, data []byte) relay.Message {
	r := headerReader{header: h}
	source := r.text(hdrSource)
	m := relay.Message{LogID: r.text(hdrLog), Prev: r.number(hdrPrev, 0), Record: outbox.Record{
		Position: r.number(hdrPosition, 1), EventID: r.text(hdrID),
		AggregateType: unescape(source[strings.LastIndexByte(source, '/')+1:]), AggregateID: r.text(hdrSubject),
		AggregateVersion: r.number(hdrVersion, math.MinInt64),
		Type:             r.text(hdrType), SchemaVersion: 1, ContentType: r.text(hdrContentType),
		Payload: data, RawHeaders: "{}", CreatedAt: r.time(),
	}}
	if len(h[hdrSchema]) > 0 {
		m.Record.SchemaVersion = int(r.number(hdrSchema, math.MinInt64))
	}
	if v := h[hdrHeaders]; len(v) > 0 && v[0] == noHeaders {
		m.Record.RawHeaders = ""
	} else if len(v) > 0 {
		m.Record.RawHeaders = unescape(v[0])
	}
	if r.damaged || m.LogID == "" || m.Record.EventID == "" {
		return relay.Message{}
	}
	return m
}

// headerReader reads headers, and remembers whether one was damaged.
type headerReader struct {
	header  nats.Header
	damaged bool
}

func (r *headerReader) text(name string) string {
	if v := r.header[name]; len(v) > 0 {
		return unescape(v[0])
	}
	return ""
}

// number reads a number that is at least least. An absent one is 0.
func (r *headerReader) number(name string, least int64) (n int64) {
	if v := r.header[name]; len(v) > 0 {
		var err error
		n, err = strconv.ParseInt(v[0], 10, 64)
		r.damaged = r.damaged || err != nil
	}
	r.damaged = r.damaged || n < least
	return n
}

func (r *headerReader) time() time.Time {
	if v := r.header[hdrTime]; len(v) > 0 {
		t, err := time.Parse(timeLayout, v[0])
		r.damaged = r.damaged || err != nil
		return t.UTC()
	}
	r.damaged = r.damaged || len(r.header[hdrCreatedAt]) == 0
	return time.UnixMicro(r.number(hdrCreatedAt, math.MinInt64)).UTC()
}
