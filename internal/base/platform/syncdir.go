package platform

import (
	"errors"
	"os"
	"runtime"
)

// SyncDir flushes a directory to disk, so that the names of new files in it survive a
// power loss. It does nothing on Windows, which does not need it.
func SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
