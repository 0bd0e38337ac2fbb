package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
)

// makeDir makes the data directory and its missing parents with mode 0700. Their names are
// synced when it returns, or a power loss could take the directory with acknowledged
// events in it.
func makeDir(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	var missing []string
	for d := dir; ; d = filepath.Dir(d) {
		if _, err := os.Stat(d); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		missing = append(missing, d)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, made := range missing {
		if err := platform.SyncDir(filepath.Dir(made)); err != nil {
			return fmt.Errorf("sync %s: %w", filepath.Dir(made), err)
		}
	}
	// A process that died here may have made one that was there. Its parent may refuse to be
	// opened.
	_ = platform.SyncDir(filepath.Dir(dir))
	return nil
}
