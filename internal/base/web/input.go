package web

import (
	"errors"
	"fmt"
	"io"
	"net/http"
)

// InputError says what is wrong with a request. Nothing was stored.
type InputError struct {
	// Status is the HTTP status of the response: 400, 413, 415 or 422.
	Status int

	// Field is the invalid part, such as "lines[0].qty", a header's name, or "body".
	Field string

	// Reason completes a sentence that begins with Field, such as "must not be empty".
	Reason string
}

func (e *InputError) Error() string { return e.Field + " " + e.Reason }

// BadRequest returns an *InputError with status 400.
func BadRequest(field, reason string) error {
	return &InputError{Status: http.StatusBadRequest, Field: field, Reason: reason}
}

// ReadBody reads a request body of up to limit bytes. Errors are of type *InputError, with field as
// the name of the body.
func ReadBody(w http.ResponseWriter, r *http.Request, limit int64, field string) ([]byte, error) {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, &InputError{http.StatusRequestEntityTooLarge, field, fmt.Sprintf("is over %d bytes", limit)}
	}
	if err != nil {
		return nil, BadRequest(field, "could not be read to its end")
	}
	return body, nil
}
