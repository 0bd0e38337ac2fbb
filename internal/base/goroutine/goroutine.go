// Package goroutine tells goroutines apart, for code that is called without a context or any other hint of its
// caller.
package goroutine

// ID identifies a goroutine until it ends. A later goroutine may get the same ID. No ID is zero.
type ID uintptr

// Current returns the ID of the calling goroutine.
func Current() ID { return ID(current()) }
