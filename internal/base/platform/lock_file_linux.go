package platform

import "golang.org/x/sys/unix"

// Locks of the open file, which no other close of it ends.
const setLock, getLock = unix.F_OFD_SETLK, unix.F_OFD_GETLK
