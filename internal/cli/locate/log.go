// Package locate finds and opens the log that a user's path refers to, and lists the files that belong to it.
package locate

import (
	"errors"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
	"outlog/internal/cli/sidecar"
	"outlog/node"
)

// Log is a path by which a user refers to a log. It can be a data directory, the application's
// database, or the database of a program that embeds outlog.
type Log struct {
	Path    string
	Sidecar sidecar.Service // nil in a Go program's binary
}

func (l Log) String() string { return l.Path }

// Options works out what the user's path refers to. It returns node options with Dir set for a data
// directory, or with DB set for the database of a program that embeds outlog.
func (l Log) Options() node.Options {
	info, err := os.Stat(l.Path)
	if err != nil {
		return node.Options{Dir: l.Path}
	}
	if !info.Mode().IsRegular() {
		return node.Options{Dir: l.Path}
	}

	// An application's database has a data directory next to it.
	file := platform.Resolve(l.Path)
	if dataDir := platform.DataDirOf(file); HasLog(dataDir) {
		return node.Options{Dir: dataDir}
	}

	// The database inside a data directory has a stream next to it.
	parent := node.Options{Dir: filepath.Dir(file)}
	database, stream := parent.Paths()
	if database == file && IsVisible(stream) {
		return parent
	}

	// Any other file belongs to a program that embeds outlog.
	return node.Options{DB: file}
}

// Database returns the path of the log's database. It resolves symbolic links, because the log's
// other files are next to the real file.
func (l Log) Database() string {
	database, _ := l.Options().Paths()
	return platform.Resolve(database)
}

// Stream returns the directory of the log's stream.
func (l Log) Stream() string {
	_, stream := l.Options().Paths()
	return stream
}

// Folder returns the directory that contains the database.
func (l Log) Folder() string { return filepath.Dir(l.Database()) }

// ErrNothingHere says that the command line names no log, and that the working directory has none.
var ErrNothingHere = errors.New("this folder has no outlog.yaml and no log")

// DirVariable names the log for a command line without --dir.
const DirVariable = "OUTLOG_DIR"

// FallbackDir is the data directory if none is configured.
const FallbackDir = "./outlog-data"

// HasLog reports whether a data directory has a log.
func HasLog(dir string) bool { return IsVisible(node.DatabasePath(dir)) }

// IsVisible reports whether a path exists and this user can see it. Unlike platform.Exists, it is false in doubt.
func IsVisible(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
