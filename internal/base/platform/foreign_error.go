package platform

import (
	"errors"
	"fmt"
)

// Inspectable returns an error of the program's code in a form whose methods do not panic, as those of a nil pointer
// may. Nearly always that is err itself. Call it on the result of each function that a program has passed in.
func Inspectable(err error) error {
	if err == nil {
		return nil
	}

	// No error matches these targets, so each search calls the methods of the whole tree.
	canSearch := !panics(func() { _ = errors.Is(err, errNoMatch) || errors.As(err, new(*noMatchError)) })
	canPrint := !panics(func() { _ = err.Error() })
	if canSearch && canPrint {
		return err
	}

	safe := &brokenError{text: fmt.Sprintf("an error of type %T whose methods panic, as those of a nil pointer do", err)}
	panics(func() { safe.text += ": " + fmt.Sprint(err) })
	if canSearch {
		safe.cause = err
	}
	return safe
}

var errNoMatch = errors.New("no match")

type noMatchError struct{ error }

// brokenError stands in for an error whose methods panic.
type brokenError struct {
	text  string
	cause error // nil if even errors.Is panics on it
}

func (e *brokenError) Error() string { return e.text }
func (e *brokenError) Unwrap() error { return e.cause }

func panics(call func()) (hasPanicked bool) {
	defer func() { hasPanicked = recover() != nil }()
	call()
	return false
}
