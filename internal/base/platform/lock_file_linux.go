//go:build !asmacos

package platform

import "golang.org/x/sys/unix"

// Linux is true if the Linux implementation is in use. The build tag asmacos selects the macOS
// implementation instead, so that it can be tested on Linux.
const Linux = true

// These are open file description (OFD) locks, which survive the close of other descriptors.
const setLock, getLock = unix.F_OFD_SETLK, unix.F_OFD_GETLK
