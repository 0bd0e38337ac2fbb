//go:build darwin || freebsd || asmacos

package platform

import "golang.org/x/sys/unix"

// These are POSIX locks, which the process loses when it closes any descriptor of the file.
const setLock, getLock = unix.F_SETLK, unix.F_GETLK
