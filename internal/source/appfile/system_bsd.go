//go:build (unix && !linux) || asmacos

package appfile

import (
	"os"

	"golang.org/x/sys/unix"
)

// isOpen cannot tell here whether another process has a file open.
func isOpen(string) (is, sure bool) { return false, false }

// getLock asks for a lock of another process.
const getLock = unix.F_GETLK

func syncData(f *os.File) error { return f.Sync() }
