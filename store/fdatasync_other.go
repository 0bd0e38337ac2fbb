//go:build !linux || asmacos

package store

import "os"

// fdatasync flushes a file's contents and length to disk.
func fdatasync(f *os.File) error { return f.Sync() }
