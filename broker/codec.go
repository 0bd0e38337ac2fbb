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

// Messages follow the CloudEvents binding for NATS in binary mode: the body is the unchanged
// payload, and header values are percent-encoded. Fields that CloudEvents has no attribute for
// get a header with the prefix "outlog-".
//
// A typical message is delivered with at most 14 headers, including two that NATS adds. A
// fifteenth would make the client library's header map grow, and reading would take 1.7 times as
// long. So the aggregate type is only in ce-source, and default values are omitted.
// Record.Previous is omitted too, because it is useless without the log.
const (
	hdrSpecVersion = "ce-specversion"     // always "1.0"
	hdrID          = "ce-id"              // the event's ULID
	hdrSource      = "ce-source"          // outlog/<log id>/<aggregate type>, a relative URI
	hdrType        = "ce-type"            // the event type
	hdrSubject     = "ce-subject"         // the aggregate id; absent when empty
	hdrTime        = "ce-time"            // created_at, RFC 3339 in UTC with microseconds
	hdrContentType = "ce-datacontenttype" // not content-type, which could suggest structured mode

	hdrLog       = "outlog-log"            // id of the log that the event belongs to
	hdrPosition  = "outlog-position"       // position in the log
	hdrPrev      = "outlog-prev"           // position of the stream's previous event; absent for the first
	hdrVersion   = "outlog-version"        // aggregate version
	hdrSchema    = "outlog-schema-version" // version of the payload's schema; absent when 1
	hdrHeaders   = "outlog-headers"        // the event's own headers as the log holds them; absent when {}
	hdrCreatedAt = "outlog-created-at"     // microseconds since 1970, only when RFC 3339 has no such year
)

// timeLayout is RFC 3339 with exactly six fractional digits, so that a time has only one encoding.
const timeLayout = "2006-01-02T15:04:05.000000Z07:00"

// maxSubjectTokenBytes is enough for the longest type name that the log accepts. That name has
// 128 bytes, and escaping can triple its length.
const maxToken = 400

// subjectFor returns a record's subject, which is <prefix>.<aggregate type>.<event type>. The
// aggregate id is not part of it, because the server keeps every subject in memory.
func subject(prefix string, r *outbox.Record) string {
	return prefix + "." + token(r.AggregateType, maxToken) + "." + token(r.Type, maxToken)
}

// encodeHeader fills header with the fields of msg. To save allocations, the caller may pass the
// header of an earlier message.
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

// emptyRawHeaders encodes a Record.RawHeaders of "", because an absent header means "{}". No
// other value has this encoding, since a literal '%' is escaped as %25.
const noHeaders = "%"

// formatUnlessDefault formats n. For the default value it returns "", which omits the header.
func omit(n, absent int64) string {
	if n == absent {
		return ""
	}
	return strconv.FormatInt(n, 10)
}

// decodeMessage reverses encodeHeader. The payload may be nil. If no outlog relay wrote the
// message, or a required header is damaged, the result is the zero Message, whose LogID is "".
func decode(h nats.Header, data []byte) relay.Message {
	r := headerReader{header: h}
	source := r.text(hdrSource)
	m := relay.Message{
		LogID: r.text(hdrLog),
		Prev:  r.number(hdrPrev, 0),
		Record: outbox.Record{
			Position:         r.number(hdrPosition, 1),
			EventID:          r.text(hdrID),
			AggregateType:    unescape(source[strings.LastIndexByte(source, '/')+1:]),
			AggregateID:      r.text(hdrSubject),
			AggregateVersion: r.number(hdrVersion, math.MinInt64),
			Type:             r.text(hdrType),
			SchemaVersion:    1,
			ContentType:      r.text(hdrContentType),
			Payload:          data,
			RawHeaders:       "{}",
			CreatedAt:        r.time(),
		},
	}

	// These two headers are present only if they differ from the defaults above.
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

// headerReader parses header values, and remembers whether any of them was damaged.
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

// number parses an integer, and returns 0 if the header is absent. A result below minValue counts
// as damaged.
func (r *headerReader) number(name string, least int64) (n int64) {
	if v := r.header[name]; len(v) > 0 {
		var err error
		n, err = strconv.ParseInt(v[0], 10, 64)
		if err != nil {
			r.damaged = true
		}
	}

	if n < least {
		r.damaged = true
	}
	return n
}

// createdAt parses the event's time from whichever of the two time headers is present.
func (r *headerReader) time() time.Time {
	if v := r.header[hdrTime]; len(v) > 0 {
		t, err := time.Parse(timeLayout, v[0])
		if err != nil {
			r.damaged = true
		}
		return t.UTC()
	}

	if len(r.header[hdrCreatedAt]) == 0 {
		r.damaged = true
	}
	return time.UnixMicro(r.number(hdrCreatedAt, math.MinInt64)).UTC()
}
