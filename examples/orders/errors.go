package orders

import "errors"

var (
	// ErrNotFound is returned for an order that does not exist.
	ErrNotFound = errors.New("no such order")
	// ErrCancelled is returned when the order is cancelled already.
	ErrCancelled = errors.New("the order is cancelled already")
	// ErrKeyReused is returned when an idempotency key is reused for a different
	// request; the caller should use a new key.
	ErrKeyReused = errors.New("the idempotency key was used for another request")
)
