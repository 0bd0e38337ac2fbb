package web

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"

	"outlog/internal/base/utc"
)

// problem is an RFC 9457 problem document. Field is an extension: the part of
// the request that was refused.
type problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	Field  string `json:"field,omitempty"`
}

// WriteProblem responds with an application/problem+json document (RFC 9457).
//
// title names the kind of problem, and defaults to the status text. detail describes this
// occurrence, and should say what to do. field is the invalid part of the request, such as
// "lines[0].qty", and may be empty.
func WriteProblem(w http.ResponseWriter, status int, title, detail, field string) {
	title = cmp.Or(title, http.StatusText(status))
	writeJSONAs(w, status, "application/problem+json", problem{"about:blank", title, status, detail, field})
}

// WriteJSON responds with v as an application/json document, with its times in UTC.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	writeJSONAs(w, status, "application/json", v)
}

// writeJSONAs responds with v as JSON. It encodes v before it writes anything, so that an encoding
// error causes a panic and a 500 response instead of half a document.
func writeJSONAs(w http.ResponseWriter, status int, contentType string, v any) {
	body, err := json.Marshal(utc.Times(v))
	if err != nil {
		panic(err)
	}

	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // An error means that the client has disconnected.
}

// ProblemDetail returns the detail of a problem document, or the quoted body if it is not one.
func ProblemDetail(body []byte) string {
	var p problem
	if json.Unmarshal(body, &p) == nil && p.Detail != "" {
		return p.Detail
	}
	return strconv.QuoteToGraphic(string(body))
}
