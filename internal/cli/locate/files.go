package locate

import (
	"path/filepath"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/webhook"
	"outlog/node"
)

// FilesAboutLog returns the paths next to a log that describe its state, and would mislead another log in its place.
// Some of them may not exist.
func FilesAboutLog(database, stream string) ([]string, error) {
	return datadir.Paths(database, DataDirOf(database, stream), datadir.Events, datadir.DatabaseFile, datadir.History)
}

// DataDirOf returns the data directory of a log, or "" if its database has another name than in a data directory.
func DataDirOf(database, stream string) string {
	dir := filepath.Dir(stream)
	if platform.RealPath(node.DatabasePath(dir)) != platform.RealPath(database) {
		return ""
	}
	return dir
}

// FilesForBackup returns the files of a data directory that a backup has besides the log: the generated secrets, the
// settings of the last start, and the times from which new targets catch up after a rolling deployment.
func FilesForBackup(dir string) ([]string, error) {
	paths, err := webhook.SecretFiles(dir)
	if err != nil {
		return nil, err
	}

	for _, path := range []string{datadir.StartRecord.In(dir), datadir.Overlap.In(dir)} {
		if platform.Exists(path) {
			paths = append(paths, path)
		}
	}
	return paths, nil
}
