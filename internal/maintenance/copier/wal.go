package copier

import (
	"io"
	"os"

	"github.com/superfly/ltx"

	"outlog/internal/base/pages"
	"outlog/internal/base/platform"
)

// This file may open and close the -wal, because SQLite has no locks on it.

func walPath(database string) string { return platform.RealPath(database) + "-wal" }

func saltsOf(h ltx.Header) pages.WALSalts { return pages.WALSalts{h.WALSalt1, h.WALSalt2} }

// walEnd returns the offset in the -wal up to which a copy has the commits.
func walEnd(h ltx.Header) int64 { return h.WALOffset + h.WALSize }

func readWALSalts(wal string) (pages.WALSalts, error) {
	file, err := os.Open(wal)
	if err != nil {
		return pages.WALSalts{}, err
	}
	defer file.Close()

	header, err := pages.ReadWALHeader(file)
	return header.Salts(), err
}

// hasWALReached reports whether the pass of a copy has written beyond an offset. The size of the -wal does not say so,
// because SQLite reuses the file.
func hasWALReached(wal string, last ltx.Header, offset int64) bool {
	file, err := os.Open(wal)
	if err != nil {
		return false
	}
	defer file.Close()

	salts, err := pages.ReadFrameSalts(file, last.PageSize, offset)
	if err != nil {
		return false
	}
	return salts == saltsOf(last)
}

// doesWALEndAt reports whether nothing was written to the -wal after a copy. After an error it returns false.
func doesWALEndAt(wal string, last ltx.Header) bool {
	file, err := os.Open(wal)
	if err != nil {
		return false
	}
	defer file.Close()

	next, err := pages.ReadFrameSalts(file, last.PageSize, walEnd(last)-pages.WALHeaderSize)
	if (err != nil && err != io.EOF) || next == saltsOf(last) {
		return false
	}

	header, err := pages.ReadWALHeader(file) // This comes second, because a restart of the -wal would hide the frame.
	return err == nil && header.Salts() == saltsOf(last)
}
