package platform

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Resolve follows symbolic links as SQLite does, whose other files are beside the
// real one. The file need not exist yet.
func Resolve(path string) string {
	for range 40 { // links, as many as Linux follows
		real, err := filepath.EvalSymlinks(path)
		if err == nil {
			return real
		}
		if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
			path = filepath.Join(dir, filepath.Base(path))
		}
		to, isNone := os.Readlink(path)
		if isNone != nil || !errors.Is(err, fs.ErrNotExist) { // else a circle of links
			break
		}
		if !filepath.IsAbs(to) {
			to = filepath.Join(filepath.Dir(path), to)
		}
		path = to
	}
	return filepath.Clean(path)
}

// Absolute returns the absolute name of a file, which a change of the working
// directory does not change, and no name for none.
func Absolute(path string) string {
	if path == "" {
		return ""
	}
	if abs, err := filepath.Abs(path); err == nil { // else the working directory is gone
		return abs
	}
	return path
}

// FromDir returns what a path means for a program whose working directory is dir.
func FromDir(dir, path string) string {
	switch {
	case filepath.IsAbs(path):
		return path
	case filepath.VolumeName(path) != "": // on Windows, C:app.db is in the working directory of that drive
		return Absolute(path)
	case path != "" && os.IsPathSeparator(path[0]): // on Windows, \dir\app.db lacks only the drive
		return filepath.Clean(filepath.VolumeName(Absolute(filepath.Clean(dir))) + path)
	}
	return filepath.Join(dir, path)
}

// Exists reports whether there may be a file at a path: it is false only if the system says that there is none.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
