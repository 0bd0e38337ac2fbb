//go:build darwin || freebsd || asmacos

package platform

import "golang.org/x/sys/unix"

// Locks of the process, which any close of the file ends.
const setLock, getLock = unix.F_SETLK, unix.F_GETLK
