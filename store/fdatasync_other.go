//go:build !linux || asmacos

package store

import "os"

// fdatasync puts a file's contents, and its length, on the disk.
func fdatasync(f *os.File) error { return f.Sync() }
