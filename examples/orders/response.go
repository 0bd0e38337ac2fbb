package orders

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// InputError says what is wrong with a request. Nothing was stored.
type InputError struct {
	// Status is the HTTP status of the response: 400, 413, 415 or 422.
	Status int
	// Field is the invalid part, such as a key of the body, or a header's name.
	Field string
	// Reason completes a sentence that begins with Field, such as "must not be empty".
	Reason string
}

func (e *InputError) Error() string { return e.Field + " " + e.Reason }

// badRequest returns an *InputError with the status 400.
func badRequest(field, reason string) error {
	return &InputError{Status: http.StatusBadRequest, Field: field, Reason: reason}
}

// readBody reads a request's body of up to limit bytes. field names the body in an *InputError.
func readBody(w http.ResponseWriter, r *http.Request, limit int64, field string) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, &InputError{
			Status: http.StatusRequestEntityTooLarge,
			Field:  field,
			Reason: fmt.Sprintf("is over %d bytes", limit),
		}
	}
	if err != nil {
		return nil, badRequest(field, "could not be read to its end")
	}
	return body, nil
}

// problem is a problem document (RFC 9457).
type problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	Field  string `json:"field,omitempty"` // the invalid part of the request
}

func newProblem(status int, detail, field string) problem {
	return problem{Type: "about:blank", Title: http.StatusText(status), Status: status, Detail: detail, Field: field}
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	writeDocument(w, status, "application/json", v)
}

func writeDocument(w http.ResponseWriter, status int, contentType string, v any) {
	writeHeader(w, status, contentType)
	_ = json.NewEncoder(w).Encode(v) // This fails only if the client has disconnected.
}

func writeHeader(w http.ResponseWriter, status int, contentType string) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
}
