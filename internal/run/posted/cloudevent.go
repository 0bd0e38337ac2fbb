package posted

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"outlog/internal/base/ownheader"
	"outlog/internal/base/web"
	"outlog/outbox"
)

// attributes maps the names of a CloudEvent's attributes to their values as text.
type attributes map[string]string

// readEvents parses a request in one of the CloudEvents content modes: structured, batch or binary.
func readEvents(w http.ResponseWriter, r *http.Request) ([]event, error) {
	body, err := web.ReadBody(w, r, maxBodyBytes, "body")
	if err != nil {
		return nil, err
	}
	if encoding := r.Header.Get("Content-Encoding"); encoding != "" && !strings.EqualFold(encoding, "identity") {
		return nil, &web.InputError{
			Status: http.StatusUnsupportedMediaType,
			Field:  "Content-Encoding",
			Reason: "is not supported; send the body without compression",
		}
	}

	contentType := r.Header.Get("Content-Type")
	var mediaType string
	if contentType != "" {
		if mediaType, _, err = mime.ParseMediaType(contentType); err != nil {
			return nil, web.BadRequest("Content-Type", "is not a media type")
		}
	}
	switch mediaType {
	case "application/cloudevents+json":
		e, err := parseStructured(body)
		return []event{e}, err
	case "application/cloudevents-batch+json":
		return parseBatch(body)
	}

	if r.Header.Get("ce-specversion") == "" {
		return nil, &web.InputError{
			Status: http.StatusUnsupportedMediaType,
			Field:  "Content-Type",
			Reason: "must be application/cloudevents+json or application/cloudevents-batch+json, " +
				"or the request must have the headers ce-specversion, ce-id, ce-source and ce-type",
		}
	}
	e, err := parseBinary(r.Header, body)
	return []event{e}, err
}

// parseBatch parses a JSON array of structured events.
func parseBatch(body []byte) ([]event, error) {
	if n := countJSONItems(body); n > maxEvents {
		return nil, web.BadRequest("body", fmt.Sprintf("has %d events, the limit is %d", n, maxEvents))
	}
	var list []json.RawMessage
	if err := json.Unmarshal(body, &list); err != nil {
		return nil, invalidJSONError(body, err, "array of events")
	}

	events := make([]event, 0, len(list))
	attributeCount := 0
	for i, item := range list {
		e, err := parseStructured(item)
		if err != nil {
			return nil, fmt.Errorf("event %d of %d: %w", i+1, len(list), err)
		}

		events = append(events, e)
		attributeCount += len(e.Headers)
		if attributeCount > maxBatchAttributes {
			return nil, web.BadRequest("body",
				fmt.Sprintf("has more than %d attributes in all; send fewer events at a time", maxBatchAttributes))
		}
	}
	return events, nil
}

// countJSONItems counts the items of a JSON array or object by its top-level commas. This lets the
// caller check a limit before decoding, which takes far more memory than the text.
func countJSONItems(text []byte) (n int) {
	depth, inString := 0, false
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case inString && c == '\\':
			i++
		case c == '"':
			inString = !inString
		case inString:
			continue
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		case c == ',' && depth == 1:
			n++
		}
	}
	return n + 1
}

// parseStructured parses an event that is one JSON object.
func parseStructured(body []byte) (e event, err error) {
	isObject := bytes.HasPrefix(bytes.TrimSpace(body), []byte("{"))
	if n := countJSONItems(body); isObject && n > maxAttributes {
		return e, web.BadRequest("body", fmt.Sprintf("has an event with %d attributes, the limit is %d", n, maxAttributes))
	}

	var members map[string]json.RawMessage
	if err := json.Unmarshal(body, &members); err != nil {
		return e, invalidJSONError(body, err, "object")
	}
	if members == nil { // The body is JSON null.
		return e, invalidJSONError(body, nil, "object")
	}

	attrs := attributes{}
	for name, value := range members {
		if name == "data" || name == "data_base64" {
			continue
		}
		if attrs[name], err = attributeText(value); err != nil {
			return e, web.BadRequest(name, err.Error())
		}
	}

	data, err := decodeData(members, attrs["datacontenttype"])
	if err != nil {
		return e, err
	}
	if _, isBytes := members["data_base64"]; isBytes {
		attrs.setDefaultContentType(data)
	}
	return attrs.toEvent(data)
}

// invalidJSONError returns the error for a body that is not the wanted kind of JSON value. For a
// syntax error, it gives the line and column.
func invalidJSONError(body []byte, err error, want string) error {
	syntax, ok := errors.AsType[*json.SyntaxError](err)
	if !ok {
		return web.BadRequest("body", "must be a JSON "+want)
	}

	offset := max(min(int(syntax.Offset), len(body))-1, 0)
	before := body[:offset]
	lineStart := bytes.LastIndexByte(before, '\n') + 1
	line := bytes.Count(before, []byte("\n")) + 1
	column := utf8.RuneCount(before[lineStart:]) + 1
	return web.BadRequest("body", fmt.Sprintf("is not valid JSON at line %d, column %d: %v", line, column, syntax))
}

// setDefaultContentType marks raw data without a content type as binary, unless it is a JSON object
// or array. Data without a content type would otherwise be treated as JSON.
func (a attributes) setDefaultContentType(data []byte) {
	if a["datacontenttype"] != "" || len(data) == 0 {
		return
	}

	text := bytes.TrimSpace(data)
	isJSONDocument := json.Valid(text) && utf8.Valid(text) && (text[0] == '{' || text[0] == '[')
	if !isJSONDocument {
		a["datacontenttype"] = "application/octet-stream"
	}
}

// attributeText returns a JSON string, number or boolean as text.
func attributeText(value json.RawMessage) (text string, err error) {
	switch value[0] {
	case '"', 'n': // null yields "", and so counts as missing.
		err = json.Unmarshal(value, &text)
		return text, err
	case '[', '{':
		return "", errors.New("must be a string, a number or a boolean")
	}
	return string(value), nil
}

// decodeData returns the payload of a structured event. It decodes data_base64, and unquotes a
// string whose content type is not JSON. Any other data is returned as it was written.
func decodeData(members map[string]json.RawMessage, contentType string) ([]byte, error) {
	data, hasData := members["data"]
	encoded, hasBase64 := members["data_base64"]
	if hasData && hasBase64 {
		return nil, web.BadRequest("data_base64", "cannot be combined with data; send one of them")
	}

	var text string
	switch {
	case hasBase64:
		if err := json.Unmarshal(encoded, &text); err != nil {
			return nil, web.BadRequest("data_base64", "must be a string")
		}
		b, err := base64.StdEncoding.DecodeString(text)
		if err != nil {
			return nil, web.BadRequest("data_base64", "is not base64")
		}
		return b, nil
	case hasData && !isJSON(contentType) && json.Unmarshal(data, &text) == nil:
		return []byte(text), nil
	}
	return data, nil
}

func isJSON(contentType string) bool {
	media, _, _ := mime.ParseMediaType(cmp.Or(contentType, "application/json"))
	return strings.HasSuffix(media, "/json") || strings.HasSuffix(media, "+json")
}

// parseBinary parses an event whose attributes are HTTP headers, and whose data is the body.
func parseBinary(headers http.Header, body []byte) (e event, err error) {
	attrs := attributes{"datacontenttype": headers.Get("Content-Type")}
	for header, values := range headers {
		name, isAttribute := strings.CutPrefix(strings.ToLower(header), "ce-")
		if !isAttribute {
			continue
		}
		if len(values) > 1 {
			return e, web.BadRequest(header, "is given more than once")
		}

		// Several official SDKs do not percent-encode, so an undecodable value such as 100% is kept.
		attrs[name] = unquote(values[0])
		if decoded, err := url.PathUnescape(attrs[name]); err == nil {
			attrs[name] = decoded
		}
	}

	attrs.setDefaultContentType(body)
	return attrs.toEvent(body)
}

// quotedPair is a backslash and the character that it escapes.
var quotedPair = regexp.MustCompile(`(?s)\\(.)`)

// unquote returns the content of a header value that is a quoted string.
func unquote(value string) string {
	if len(value) < 2 || value[0] != '"' || value[len(value)-1] != '"' {
		return value
	}
	return quotedPair.ReplaceAllString(value[1:len(value)-1], "$1")
}

// toEvent validates a CloudEvent's attributes, and converts them and the data to an event.
func (a attributes) toEvent(data []byte) (e event, err error) {
	if a["specversion"] != "1.0" {
		return e, web.BadRequest("specversion", "must be 1.0")
	}
	for _, name := range []string{"id", "source", "type"} {
		if a[name] == "" {
			return e, web.BadRequest(name, "is missing")
		}
	}
	if a["time"] != "" {
		if e.CreatedAt, err = parseTime(a["time"]); err != nil {
			return e, web.BadRequest("time", "is not an RFC 3339 time")
		}
	}

	if len(bytes.TrimSpace(data)) == 0 && isJSON(a["datacontenttype"]) {
		data = []byte("null") // The event has no data.
	} else if data == nil {
		data = []byte{}
	}

	e.Source, e.SourceID = a["source"], a["id"]
	e.Event = outbox.Event{
		AggregateType: cmp.Or(a["aggregatetype"], lastSegment(a["source"])),
		AggregateID:   cmp.Or(a["subject"], a["partitionkey"], a["source"]),
		Type:          a["type"],
		ContentType:   a["datacontenttype"],
		Payload:       data,
		Headers:       map[string]string{},
	}

	for name, value := range a {
		switch name {
		case "specversion", "type", "subject", "time", "datacontenttype", "aggregatetype":
			continue // These attributes were handled above.
		case "id", "source":
			e.Headers["ce-"+name] = value
		case "notbefore", "notBefore": // The second is the Node client's spelling.
			err = a.copyTime(name, outbox.NotBefore, e.Headers)
		case "outlogsupersedes":
			err = a.copyTime(name, ownheader.Supersedes, e.Headers)
		default:
			if value != "" {
				e.Headers[name] = value
			}
		}
		if err != nil {
			return e, err
		}
	}
	return e, nil
}

// copyTime stores an extension with a time as one of outlog's headers, whose underscore CloudEvents forbids.
func (a attributes) copyTime(extension, header string, headers map[string]string) error {
	if a[extension] == "" {
		return nil
	}
	if a[header] != "" {
		return web.BadRequest(extension, "cannot be combined with "+header+"; send one of them")
	}

	t, err := parseTime(a[extension])
	if err != nil {
		return web.BadRequest(extension, "is not an RFC 3339 time")
	}
	headers[header] = t.Format(time.RFC3339Nano)
	return nil
}

// parseTime parses an RFC 3339 time. Unlike time.Parse, it accepts lower case and leap seconds.
func parseTime(text string) (time.Time, error) {
	const secondsOffset = len("2006-01-02T15:04:")
	if len(text) > secondsOffset && strings.HasPrefix(text[secondsOffset:], "60") {
		text = text[:secondsOffset] + "59" + text[secondsOffset+2:]
	}
	return time.Parse(time.RFC3339, strings.ToUpper(text))
}

// lastSegment returns the part of a URI after its last slash or colon: "order" for /shop/order.
func lastSegment(uri string) string {
	path := uri
	if u, err := url.Parse(uri); err == nil {
		path = cmp.Or(u.Path, u.Opaque, u.Host)
	}
	path = strings.TrimRight(path, "/")
	return cmp.Or(path[strings.LastIndexAny(path, "/:")+1:], uri)
}
