//go:build amd64 || arm64 || 386 || arm

package goroutine

// current returns the address of the runtime's record of this goroutine, which Go's assembler provides. It is
// never dereferenced, so nothing depends on that record's layout.
func current() uintptr
