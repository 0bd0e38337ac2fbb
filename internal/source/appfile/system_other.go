//go:build !linux

package appfile

import (
	"os"
	"runtime"
)

// openClaimed opens the file. Only Linux has locks that SQLite's would not break, so two
// readers with different data directories are not told apart here.
func openClaimed(path string, access int) (*os.File, error) { return os.OpenFile(path, access, 0) }

func openMarked(path string) (*os.File, error) { return os.Open(path) }

func (h *handles) marked() bool { return false }

// isOpen cannot tell here whether another process has a file open.
func isOpen(string) (is, sure bool) { return false, false }

func syncData(f *os.File) error { return f.Sync() }

func syncDir(f *os.File) error {
	if runtime.GOOS == "windows" { // which has no such call
		return nil
	}
	return f.Sync()
}

// removesWithRollback: readers cannot be detected here, so rows are removed only by
// `outlog trim`.
const removesWithRollback = false

func (h *handles) othersRead() bool { return true }
