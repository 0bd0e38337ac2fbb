//go:build !windows

package platform

import "os"

// MkdirPrivate creates a directory that only its user may read.
func MkdirPrivate(dir string) error { return os.Mkdir(dir, 0o700) }
