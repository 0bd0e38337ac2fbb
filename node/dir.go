package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
)

// createDataDir creates the data directory and its missing parents with mode 0700. It syncs the
// parent of each new directory. Otherwise a power loss could remove the directory, together with
// acknowledged events.
func createDataDir(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}

	if err := platform.CheckLink(dir); err != nil {
		return err
	}

	var newDirs []string
	for d := dir; ; d = filepath.Dir(d) {
		if _, err := os.Stat(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		newDirs = append(newDirs, d)
	}

	if err := platform.MkdirAllPrivate(dir); err != nil {
		return err
	}
	for _, newDir := range newDirs {
		if err := platform.SyncDir(filepath.Dir(newDir)); err != nil {
			return fmt.Errorf("sync %s: %w", filepath.Dir(newDir), err)
		}
	}

	// An earlier process may have created the directory, and crashed before the sync. The error is
	// ignored, because this process may not be allowed to open the parent.
	_ = platform.SyncDir(filepath.Dir(dir))
	return nil
}
