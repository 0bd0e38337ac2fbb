// Package datadir declares each file that outlog keeps next to a log, with its scope. The scope says whether clear,
// recover and restore take the file along. README.md describes the files, and a test compares it with this package.
//
// A name that ends with a hyphen stands for all names that begin like it. No name may change, because users have
// those files.
package datadir

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Scope is what a file belongs to, and so what it must not outlive.
type Scope int

// The scopes, from the longest-lived.
const (
	Directory    Scope = iota // It stays whichever log the directory has.
	History                   // It stays for the log that a recovery begins, and goes with clear and restore.
	DatabaseFile              // It goes with the database, and must stay for as long as that does.
	Events                    // It refers to the log's events, and is deleted before the database.
)

type file struct {
	Name  string
	scope Scope
}

// Companion is a file whose path is that of the database, followed by Name.
type Companion file

// Of returns the file's path for a database.
func (c Companion) Of(database string) string { return database + c.Name }

// Entry is a file in the data directory.
type Entry file

// In returns the file's path in a directory.
func (e Entry) In(dir string) string { return filepath.Join(dir, e.Name) }

var (
	companions []Companion
	entries    []Entry
)

func companion(suffix string, scope Scope) Companion {
	companions = append(companions, Companion{suffix, scope})
	return Companion{suffix, scope}
}

func entry(name string, scope Scope) Entry {
	entries = append(entries, Entry{name, scope})
	return Entry{name, scope}
}

// Paths returns the paths of a log's files that have one of some scopes. They need not exist. dir is "" if the log has
// no data directory.
func Paths(database, dir string, scopes ...Scope) (paths []string, err error) {
	var declared []string
	for _, c := range companions {
		if slices.Contains(scopes, c.scope) {
			declared = append(declared, c.Of(database))
		}
	}
	for _, e := range entries {
		if dir != "" && slices.Contains(scopes, e.scope) {
			declared = append(declared, e.In(dir))
		}
	}

	for _, path := range declared {
		matches, err := Expand(path)
		if err != nil {
			return nil, err
		}
		paths = append(paths, matches...)
	}
	return paths, nil
}

// Expand returns the existing paths that a declared path with a final hyphen stands for, and otherwise the path
// itself. Unlike filepath.Glob, it treats no character as special.
func Expand(path string) (paths []string, err error) {
	if !strings.HasSuffix(path, "-") {
		return []string{path}, nil
	}

	dir := filepath.Dir(path)
	listed, err := os.ReadDir(dir)
	for _, other := range listed {
		if strings.HasPrefix(other.Name(), filepath.Base(path)) {
			paths = append(paths, filepath.Join(dir, other.Name()))
		}
	}
	return paths, err
}

// UpgradeCopies returns the paths of a database's copies from before migrations, oldest first. It returns none if the
// folder cannot be read.
func UpgradeCopies(database string) []string {
	paths, _ := Expand(UpgradeCopy.Of(database))
	return paths
}

// DirSuffix is appended to an application's file name to name its default data directory.
const DirSuffix = ".outlog"
