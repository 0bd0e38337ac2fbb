package platform

import (
	"os"

	"golang.org/x/sys/unix"
)

// preallocate gives a file size bytes of the disk without writing them, and reports whether the
// file holds them. Some file systems, such as ZFS, accept the call but allocate nothing.
func preallocate(f *os.File, size int64) bool {
	const statBlockBytes = 512

	fd := int(f.Fd())
	if err := unix.Fallocate(fd, 0, 0, size); err != nil {
		return false
	}

	var stat unix.Stat_t
	if err := unix.Fstat(fd, &stat); err != nil {
		return false
	}
	return stat.Blocks*statBlockBytes >= size
}
