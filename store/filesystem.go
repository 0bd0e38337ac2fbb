package store

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"outlog/internal/base/platform"
)

// Where the file is. SQLite finds its write-ahead log by the database's name, and relies on
// shared memory and on the file system's locks. On a file system of another machine, or in a
// file with several names, two writers do not see each other, and damage the file silently.

// fileSystem is what a path is on. A variable for tests.
var fileSystem = platform.FileSystemOf

// checkPlace refuses a place where the file would be damaged. A file that has a log
// already is refused on known network file systems only, and Risks names the rest.
func (o Options) checkPlace(hasLog bool) error {
	on := fileSystem(filepath.Dir(o.Path))
	if on.Network && !o.AllowNetworkFS && !(hasLog && on.Unsure) {
		return fmt.Errorf("%w: %s is on %s; put it on a disk of this machine", ErrNetworkFS, o.Path, on.Name)
	}
	if hasLog {
		return nil
	}
	return severalNames(o.Path)
}

// severalNames returns an ErrSeveralNames for a file whose -wal is not beside each of
// its names.
func severalNames(path string) error {
	if platform.IsMount(path) {
		return fmt.Errorf("%w: %s is mounted without the files beside it, and its -wal would be lost; mount its directory instead", ErrSeveralNames, path)
	}
	if n := platform.Links(path); n > 1 {
		return fmt.Errorf("%w: %s has %d names on its file system (hard links), each with a -wal of its own; keep one, and make the others with `ln -s`", ErrSeveralNames, path, n)
	}
	return nil
}

// Risks lists the reasons why the database could become corrupt where it is stored. Each
// reason is an error that matches ErrNetworkFS or ErrSeveralNames. If a statement has
// already found corruption, the list also contains the error of the latest such statement.
func (db *DB) Risks() (risks []error) {
	if err := db.damage.Load(); err != nil {
		risks = append(risks, *err)
	}
	if on := db.storedOn(); on.Network {
		risks = append(risks, fmt.Errorf("%w: %s is on %s; move it to a disk of this machine", ErrNetworkFS, db.opts.Path, on.Name))
	}
	if err := severalNames(db.opts.Path); err != nil {
		risks = append(risks, err)
	}
	return risks
}

// checkName refuses the names that SQL drivers take for a database, unless there is
// such a file.
func checkName(path string) error {
	isPlainPath := path != ":memory:" && !strings.HasPrefix(path, "file:") && !parameter.MatchString(filepath.Base(path))
	if isPlainPath || platform.Links(path) > 0 {
		return nil
	}
	return invalid("Path", fmt.Sprintf("%q", path), "the name of a file, and no data source name: settings are fields of Options, and a database in memory would lose events")
}

// parameter matches a parameter of the SQLite drivers in a data source name.
var parameter = regexp.MustCompile(`\?(.*&)?(_\w+|mode|cache|vfs)=`)

// A WAL database that is not in use has neither log nor shared memory, and
// SQLite would make both to read it. On a read-only file system it cannot, and
// need not: there no other program opens it for writing. A user who may only read the file
// must not: both would belong to that user, and its owner could not write any more.

// immutable reports whether a file must be read without log and locks. If its shared memory
// exists, another mount may have it in use, and SQLite reads it as usual.
func immutable(path string) (bool, error) {
	if _, err := os.Stat(path + "-shm"); err == nil || (!fileSystem(path).ReadOnly && platform.Writable(path)) {
		return false, nil
	}
	if wal, _ := walBytes(path); wal > 0 {
		return false, fmt.Errorf("%w: %s-wal holds commits, and %s-shm is missing; copy it to where it may be written", ErrReadOnlyFS, path, path)
	}
	return true, nil
}
