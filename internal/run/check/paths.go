package check

import (
	"errors"
	"os"
	"syscall"

	"outlog/internal/base/platform"
	"outlog/internal/maintenance/replica"
	"outlog/internal/run/settings"
	"outlog/node"
)

// Paths returns an error for a path with which the log, backups, the archive or the replica can never work. A start
// does not call it, because the disk of the backups may hang.
func Paths(config *settings.Config) error {
	for _, setting := range [][2]string{{"backups.dir", config.Backups.Dir}, {"archive", config.Archive}} {
		key, dir := setting[0], setting[1]
		info, err := os.Stat(dir)
		if errors.Is(err, syscall.ENOTDIR) || err == nil && !info.IsDir() {
			return config.Errorf(key, "%s is not a directory, or is below a file; name a directory", dir)
		}
	}

	// A start needs the data directory and the archive, whereas backups wait for their disk.
	if err := platform.CheckLink(config.Dir); err != nil {
		return err
	}
	if err := platform.CheckLink(config.Archive); err != nil {
		return config.Errorf("archive", "%v", err)
	}

	if config.Replica.URL == "" {
		return nil
	}
	if err := replica.CheckFiles(node.DatabasePath(config.Dir), config.Files()); err != nil {
		return config.Errorf("replica", "%v", err)
	}
	return nil
}
