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

// DeleteLog deletes a log's database, its stream, and the files that refer to its events. The caller
// holds the log's lock, and has closed the database. A crash leaves either the whole database or none.
func DeleteLog(lock *platform.Lock, database, stream string) error {
	if err := deleteDerived(lock, database, stream); err != nil {
		return err
	}
	dir := filepath.Dir(stream)
	return deleteAll(database, database+"-wal", database+"-shm", damage.MarkerPath(database), stakesPath(database), consumerstate.StreamClaimPath(database),
		recoveryPath(dir), marksPath(dir), awaitedPath(dir), overlapPath(dir))
}

// deleteDerived deletes the files that would mislead a new log.
func deleteDerived(lock *platform.Lock, database, stream string) error {
	leases, err := withPrefix(filepath.Join(filepath.Dir(stream), targetfile.Leases+"-"))
	if err != nil {
		return err
	}
	tails, err := withPrefix(database + "-tail-")
	if err != nil {
		return err
	}
	if runtime.GOOS == "windows" { // there an open file cannot be deleted, which also protects a new owner
		if err := lock.Release(); err != nil {
			return err
		}
	}
	return deleteAll(slices.Concat(leases, tails, []string{stream, database + ".pruning"})...)
}

func deleteAll(paths ...string) error {
	for _, path := range paths {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	return nil
}

// withPrefix returns the paths that begin with a prefix, in which no character is special.
func withPrefix(prefix string) (paths []string, err error) {
	dir := filepath.Dir(prefix)
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), filepath.Base(prefix)) {
			paths = append(paths, filepath.Join(dir, entry.Name()))
		}
	}
	return paths, err
}
