//go:build !asmacos

package platform

import "golang.org/x/sys/unix"

// Linux says that the code for Linux is in use. The build tag asmacos selects that for macOS
// instead, so that tests can run it on Linux.
const Linux = true

// Locks of the open file, which no other close of it ends.
const setLock, getLock = unix.F_OFD_SETLK, unix.F_OFD_GETLK
