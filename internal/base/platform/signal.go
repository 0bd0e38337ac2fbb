package platform

import (
	"os"
	"syscall"
)

// IsStopSignal reports whether a signal asks a process to end.
func IsStopSignal(sig os.Signal) bool {
	return sig == syscall.SIGINT || sig == syscall.SIGTERM || sig == syscall.SIGQUIT
}
