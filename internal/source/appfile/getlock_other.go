//go:build unix && !linux

package appfile

import "golang.org/x/sys/unix"

// getLock asks for a lock of another process.
const getLock = unix.F_GETLK
