//go:build (unix && !linux) || asmacos

package sqlitefile

import "golang.org/x/sys/unix"

// IsOpenAnywhere always reports an uncertain result, because these systems cannot tell whether
// another process has a file open.
func IsOpenAnywhere(string) (isOpen, isCertain bool) { return false, false }

// GetLock is the fcntl command that finds a conflicting lock of another process.
const GetLock = unix.F_GETLK
