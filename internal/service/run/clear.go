package run

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"outlog/internal/base/damage"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/consumerstate"
)

// DeleteLog deletes a log's database, its stream, and the files that refer to its events. The
// caller holds the log's lock, and has closed the database. A crash leaves either the whole
// database or none.
func DeleteLog(lock *platform.Lock, database, stream string) error {
	if err := deleteDerivedFiles(lock, database, stream); err != nil {
		return err
	}

	dir := filepath.Dir(stream)
	return deleteAll(
		database, database+"-wal", database+"-shm",
		damage.MarkerPath(database),
		preconditionsPath(database),
		consumerstate.StreamClaimPath(database),
		recoveryPath(dir),
		marksPath(dir),
		migrationWaitPath(dir),
		overlapPath(dir),
	)
}

// deleteDerivedFiles deletes the leases, the ack logs, the stream and the pruning progress. They
// refer to the old log's events, and would mislead a new log.
func deleteDerivedFiles(lock *platform.Lock, database, stream string) error {
	leases, err := pathsWithPrefix(filepath.Join(filepath.Dir(stream), targetfile.Leases+"-"))
	if err != nil {
		return err
	}
	ackLogs, err := pathsWithPrefix(database + "-tail-")
	if err != nil {
		return err
	}

	// Windows cannot delete an open file, so the lock must be released first. That is safe: if
	// another process takes the lock now, Windows refuses to delete the files that it has open.
	if runtime.GOOS == "windows" {
		if err := lock.Release(); err != nil {
			return err
		}
	}
	return deleteAll(slices.Concat(leases, ackLogs, []string{stream, database + ".pruning"})...)
}

func deleteAll(paths ...string) error {
	for _, path := range paths {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	return nil
}

// pathsWithPrefix returns the existing paths that begin with prefix. Unlike filepath.Glob, it
// treats no character as special.
func pathsWithPrefix(prefix string) (paths []string, err error) {
	dir := filepath.Dir(prefix)
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), filepath.Base(prefix)) {
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	return paths, err
}
