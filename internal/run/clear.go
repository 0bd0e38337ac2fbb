package run

import (
	"os"
	"runtime"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
)

// DeleteLog deletes a log's database, its stream, and the files that refer to its events. The
// caller holds the log's lock, and has closed the database. A crash leaves either the whole
// database or none.
func DeleteLog(lock *platform.Lock, database, stream string) error {
	if err := deleteDerivedFiles(lock, database, stream); err != nil {
		return err
	}

	sqliteFiles := []string{database, database + "-wal", database + "-shm"}
	return deleteFiles(database, stream, sqliteFiles, datadir.DatabaseFile, datadir.History)
}

// deleteDerivedFiles deletes the files that would mislead a new log.
func deleteDerivedFiles(lock *platform.Lock, database, stream string) error {
	// Windows cannot delete an open file, so the lock must be released first. That is safe: if
	// another process takes the lock now, Windows refuses to delete the files that it has open.
	if runtime.GOOS == "windows" {
		if err := lock.Release(); err != nil {
			return err
		}
	}
	return deleteFiles(database, stream, nil, datadir.Events)
}

// deleteFiles deletes some paths, and then a log's files of some scopes.
func deleteFiles(database, stream string, first []string, scopes ...datadir.Scope) error {
	paths, err := datadir.Paths(database, locate.DataDirOf(database, stream), scopes...)
	if err != nil {
		return err
	}

	for _, path := range append(first, paths...) {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	return nil
}
