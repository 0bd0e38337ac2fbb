//go:build (unix && !linux) || asmacos

package appfile

import (
	"os"

	"golang.org/x/sys/unix"
)

// isOpenAnywhere always reports an uncertain result, because these systems cannot tell whether
// another process has a file open.
func isOpenAnywhere(string) (isOpen, isCertain bool) { return false, false }

// getLock is the fcntl command that finds a conflicting lock of another process.
const getLock = unix.F_GETLK

func syncData(f *os.File) error { return f.Sync() }
