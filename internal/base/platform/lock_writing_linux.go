//go:build !asmacos

package platform

import (
	"os"
	"strconv"
	"strings"
	"syscall"
)

// writeLockOffset is the byte of -shm that SQLite locks to write.
const writeLockOffset = "120"

// WritingProcess returns the pid of the process that holds the write lock of a database in WAL
// mode. It returns 0 if there is none, or if /proc does not show it. It opens none of the
// database's files.
func WritingProcess(path string) (pid int) {
	info, err := os.Stat(path + "-shm")
	if err != nil {
		return 0
	}

	locks, _ := os.ReadFile("/proc/locks")
	inode := ":" + strconv.FormatUint(info.Sys().(*syscall.Stat_t).Ino, 10)
	for line := range strings.Lines(string(locks)) {
		// An example: 1: POSIX ADVISORY WRITE 4711 fe:00:9978183 120 120
		fields := strings.Fields(line)
		if len(fields) != 8 {
			continue
		}

		isWriteLock := fields[3] == "WRITE" && fields[6] == writeLockOffset && fields[7] == writeLockOffset
		isOnThisFile := strings.HasSuffix(fields[5], inode)
		if isWriteLock && isOnThisFile {
			pid, _ = strconv.Atoi(fields[4])
			return pid
		}
	}
	return 0
}
