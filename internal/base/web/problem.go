package web

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"

	"outlog/internal/base/utc"
)

// Problem is an RFC 9457 problem document. Field is an extension: the part of
// the request that was refused.
type Problem struct {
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
	WriteExtendedProblem(w, status, NewProblem(status, title, detail, field))
}

// NewProblem returns the document that WriteProblem writes.
func NewProblem(status int, title, detail, field string) Problem {
	return Problem{"about:blank", cmp.Or(title, http.StatusText(status)), status, detail, field}
}

// WriteExtendedProblem responds with a struct that embeds a Problem, and has further members.
func WriteExtendedProblem(w http.ResponseWriter, status int, problem any) {
	writeJSONAs(w, status, "application/problem+json", problem)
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
	var p Problem
	if json.Unmarshal(body, &p) == nil && p.Detail != "" {
		return p.Detail
	}
	return strconv.QuoteToGraphic(string(body))
}
