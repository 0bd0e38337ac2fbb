// Package chaos tests the order service as a whole. It kills a child process under
// load and injects faults. Afterwards an audit compares what the clients were told
// with what the files hold. It counts what was lost, applied twice, applied out of
// order, or applied without an event.
//
// Demo and Torture are the trials, Server is the child process, Client places
// orders, and audit.go judges.
package chaos

import "io"

// Result is the outcome of a trial.
type Result interface {
	// Kept reports whether every promise was kept.
	Kept() bool
	// Print writes a summary for people. kept is the directory that is still there,
	// "" for none.
	Print(w io.Writer, kept string) error
}
