// Package chaos tests the order service as a whole. It runs the service as a child process under
// load, kills it, and injects faults. Afterwards an audit compares the responses that the
// clients got with the database and the stream. It counts the events that were lost, applied
// twice, applied out of order, or applied without being in the log.
//
// Demo and Torture are the two tests. server.go manages the child process, client.go places
// orders, and audit.go checks the result.
package chaos

import "io"

// Result is the outcome of a Demo or a Torture.
type Result interface {
	// Passed reports whether every guarantee held.
	Passed() bool

	// Print writes a readable summary. keptDir is the data directory, or "" if it was deleted.
	Print(w io.Writer, keptDir string) error
}
