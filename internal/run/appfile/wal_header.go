package appfile

import (
	"errors"
	"io"
	"os"

	"outlog/internal/base/pages"
	"outlog/internal/base/sqlitefile"
)

// walMayHaveCommits reports whether SQLite would search the -wal for commits. It ignores a -wal that
// ends with its header, or whose header is invalid, and a power cut can leave either.
//
// modePrivateIndex cannot read such a file. SQLite takes the header that it has ignored for a sign of
// a new writer, and tries again for ten seconds before it fails with SQLITE_PROTOCOL.
func (h *fileHandles) walMayHaveCommits(stamp sqlitefile.Stamp) bool {
	if stamp.WALSize <= pages.WALHeaderSize {
		return false
	}

	// SQLite holds no locks on this file, so closing it is safe.
	wal, err := openHandle(h.path+"-wal", os.O_RDONLY)
	if err != nil {
		return true // SQLite reports the error, if it lasts.
	}
	defer wal.Close()

	header, err := pages.ReadWALHeader(wal)
	if err != nil {
		return !errors.Is(err, io.EOF)
	}
	return header.IsValid()
}
