package platform

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/datadir"
)

// DataDirOf returns the default data directory for an application's file: app.db.outlog for app.db.
// If path is a symbolic link, the directory is named after either the link or its target.
func DataDirOf(path string) string {
	target := Resolve(path)
	if _, err := os.Readlink(path); err != nil { // The path is not a link.
		return target + datadir.DirSuffix
	}

	// Keep using a directory that exists, preferably the target's.
	if _, err := os.Lstat(target + datadir.DirSuffix); !errors.Is(err, fs.ErrNotExist) {
		return target + datadir.DirSuffix
	}

	link := filepath.Join(Resolve(filepath.Dir(path)), filepath.Base(path))
	if _, err := os.Lstat(link + datadir.DirSuffix); err == nil {
		return link + datadir.DirSuffix
	}

	// Create the new directory in the target's folder, because a deployment may replace the link's
	// folder. Use the link's name only if both are in the same folder.
	folderOf := func(file string) string { return Resolve(Absolute(filepath.Dir(file))) }
	if folderOf(link) == folderOf(target) {
		return link + datadir.DirSuffix
	}
	return target + datadir.DirSuffix
}
