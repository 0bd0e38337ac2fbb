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

// Absolute is like filepath.Abs, but returns path unchanged if it is empty or if the working
// directory no longer exists.
func Absolute(path string) string {
	if path == "" {
		return ""
	}
	if abs, err := filepath.Abs(path); err == nil {
		return abs
	}
	return path
}

// FromDir interprets path as a program would whose working directory is dir.
func FromDir(dir, path string) string {
	switch {
	case filepath.IsAbs(path):
		return path
	case filepath.VolumeName(path) != "":
		// On Windows, C:app.db is relative to the working directory of that drive.
		return Absolute(path)
	case path != "" && os.IsPathSeparator(path[0]):
		// On Windows, \dir\app.db takes only its drive from dir.
		return filepath.Clean(filepath.VolumeName(Absolute(filepath.Clean(dir))) + path)
	}
	return filepath.Join(dir, path)
}

// Exists reports whether a file exists. It also returns true if an error makes that unknown.
func Exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}
