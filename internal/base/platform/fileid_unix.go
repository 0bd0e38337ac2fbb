//go:build darwin || freebsd

package platform

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// FileID distinguishes a file from its copies by inode number and birth time.
func FileID(path string) string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return ""
	}
	return fmt.Sprintf("%d %d.%09d", st.Ino, st.Btim.Sec, st.Btim.Nsec)
}

// BirthTime returns when a file was created, or the zero time if that is not known.
func BirthTime(path string) time.Time {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return time.Time{}
	}
	return time.Unix(st.Btim.Unix())
}
