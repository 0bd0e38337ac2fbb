package platform

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// maxSymlinks is the number of symbolic links that Linux follows.
const maxSymlinks = 40

// Resolve follows the symbolic links in a path. SQLite does the same, and keeps the WAL next to the
// real file. Unlike filepath.EvalSymlinks, Resolve also works if the file does not exist yet.
func Resolve(path string) string {
	for range maxSymlinks {
		resolved, err := filepath.EvalSymlinks(path)
		if err == nil {
			return resolved
		}

		if dir, err := filepath.EvalSymlinks(filepath.Dir(path)); err == nil {
			path = filepath.Join(dir, filepath.Base(path))
		}
		if !errors.Is(err, fs.ErrNotExist) {
			break // The links may form a cycle, which opening the file will report.
		}

		// The file is missing. If path is a dangling link, continue with its target.
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = target
	}
	return filepath.Clean(path)
}

// CheckLink returns an error if path is, or is below, a symbolic link whose destination is missing. Creating a
// directory there would only report "file exists".
func CheckLink(path string) error {
	parent := filepath.Dir(path)
	if Exists(path) || parent == path {
		return nil
	}

	destination, err := os.Readlink(path)
	if err != nil {
		return CheckLink(parent) // The path is missing, and is not a link.
	}
	return fmt.Errorf("%s is a link to %s, which does not exist; mount its disk, or create it", path, destination)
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
