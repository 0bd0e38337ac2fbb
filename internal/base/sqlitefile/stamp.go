// Package sqlitefile observes an SQLite file from outside, without opening a connection: whether it has changed, and
// whether a program uses it.
package sqlitefile

import (
	"fmt"
	"os"
	"time"
)

// Stamp has the sizes and modification times of the file and its -wal, so it changes with each
// write. An empty -wal counts as missing, because every reader creates one.
type Stamp struct{ Size, ModTime, WALSize, WALModTime int64 }

// ReadStamp returns the sizes and modification times of a database file and its -wal. They are zero
// for a missing file, and for an empty -wal, which any reader may have created.
func ReadStamp(path string) (s Stamp) {
	if info, err := os.Stat(path); err == nil {
		s.Size, s.ModTime = info.Size(), info.ModTime().UnixNano()
	}

	wal, err := os.Stat(path + "-wal")
	if err != nil {
		return s
	}
	if wal.Size() > 0 {
		s.WALSize, s.WALModTime = wal.Size(), wal.ModTime().UnixNano()
	}
	return s
}

// LastWriteTime returns when either file was last written.
func (s Stamp) LastWriteTime() time.Time { return time.Unix(0, max(s.ModTime, s.WALModTime)) }

// IsUnchangedFor reports whether the last write is more than d ago.
func (s Stamp) IsUnchangedFor(d time.Duration) bool {
	// A time in whole seconds comes from a file system whose resolution may be two seconds.
	if s.LastWriteTime().Nanosecond() == 0 {
		d += 2 * time.Second
	}
	return time.Since(s.LastWriteTime()).Abs() > d
}

// Text returns a text that changes with each commit. It is "" for a missing file. A restore's plan stores it.
func (s Stamp) Text() string {
	if s == (Stamp{}) {
		return ""
	}
	return fmt.Sprint(s)
}
