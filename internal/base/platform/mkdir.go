package platform

import (
	"os"
	"path/filepath"
)

// MkdirAllPrivate is like os.MkdirAll for a directory that only its user may read; see MkdirPrivate.
func MkdirAllPrivate(dir string) error {
	dir = filepath.Clean(dir)
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return err
	}

	if err := MkdirPrivate(dir); !Exists(dir) {
		return err
	}
	return os.MkdirAll(dir, 0o700) // It refuses what exists, but is no directory.
}
