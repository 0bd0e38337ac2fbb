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
	"outlog/node"
)

// DeleteLog deletes a log's database, its stream, and the files that refer to its events. The
// caller holds the log's lock, and has closed the database. A crash leaves either the whole
// database or none.
func DeleteLog(lock *platform.Lock, database, stream string) error {
	if err := deleteDerivedFiles(lock, database, stream); err != nil {
		return err
	}

	return deleteAll(slices.Concat([]string{database, database + "-wal", database + "-shm"}, recordFiles(database, stream))...)
}

// FilesAboutLog returns the paths next to a log that describe its state, and would mislead another log in its place.
// Some of them may not exist.
func FilesAboutLog(database, stream string) ([]string, error) {
	paths, err := derivedFiles(database, stream)
	return append(paths, recordFiles(database, stream)...), err
}

// recordFiles returns the files that must stay for as long as the database does.
func recordFiles(database, stream string) []string {
	paths := []string{damage.MarkerPath(database), preconditionsPath(database), consumerstate.StreamClaimPath(database)}
	if dir := dataDirOf(database, stream); dir != "" {
		paths = append(paths, recoveryPath(dir), marksPath(dir), migrationWaitPath(dir), overlapPath(dir))
	}
	return paths
}

// derivedFiles returns the leases, the ack logs, the stream and the pruning progress, which refer to the log's events.
func derivedFiles(database, stream string) ([]string, error) {
	paths, err := pathsWithPrefix(database + "-tail-")
	if err != nil {
		return nil, err
	}
	paths = append(paths, stream, database+".pruning", database+targetfile.DirSuffix)

	dir := dataDirOf(database, stream)
	if dir == "" {
		return paths, nil
	}
	leases, err := pathsWithPrefix(filepath.Join(dir, targetfile.Leases+"-"))
	return append(leases, paths...), err
}

// dataDirOf returns the data directory of a log, or "" if its database has another name than in a data directory.
func dataDirOf(database, stream string) string {
	dir := filepath.Dir(stream)
	if realPath(node.DatabasePath(dir)) != realPath(database) {
		return ""
	}
	return dir
}

// deleteDerivedFiles deletes the files that would mislead a new log.
func deleteDerivedFiles(lock *platform.Lock, database, stream string) error {
	paths, err := derivedFiles(database, stream)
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
	return deleteAll(paths...)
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
