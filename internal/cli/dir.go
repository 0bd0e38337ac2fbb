package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"outlog/internal/base/human"
	"outlog/internal/base/platform"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/internal/source/appfile"
	"outlog/node"
	"outlog/store"
)

// dataDir is the flag of all commands that work on an existing directory.
type dataDir struct {
	Dir string `aliases:"db" default:"${dir}" predictor:"dir" placeholder:"DIR" help:"Data directory, or a database file: that of the application, or that of a program which embeds outlog (${default})."`
}

// usualDir is the data directory if none is configured.
const usualDir = settings.ServeDir

// defaultDir is the data directory of a command line that does not name it.
func defaultDir() string { return cmp.Or(os.Getenv("OUTLOG_DIR"), findDir()) }

// findDir finds the log if no directory is given: first here, then that of the installed
// service.
func findDir() string {
	dir := dirHere()
	if dir == "" && fileHere() == "" && !isLog(usualDir) {
		dir = dirInstalled()
	} else if dir == "" && !isLog(usualDir) { // then an error names the log that outlog.yaml means
		dir, _ = runner.FindDir(fileHere())
	}
	return cmp.Or(dir, usualDir)
}

// dirHere returns the data directory of the configuration in the working directory. If there is
// no readable configuration, it returns the only data directory next to a database here. It
// returns "" if there is no such log.
func dirHere() string {
	dir, err := runner.FindDir(fileHere())
	if err == nil && isLog(dir) {
		return dir
	}
	if dirs := logsHere(); err != nil && !isLog(usualDir) && len(dirs) == 1 {
		return dirs[0]
	}
	return ""
}

// dirInstalled returns the data directory of the installed service, or "". If this user cannot
// access it, the command reports that.
func dirInstalled() string {
	dir, err := runner.FindDir(installedConfig)
	if err == nil {
		_, err = os.Stat(node.DatabasePath(dir))
	}
	if errors.Is(err, fs.ErrPermission) || err == nil {
		return dir
	}
	return ""
}

// notHere reports whether err says that the working directory has no such file. A directory that
// this user may not enter has none, as after `sudo -u` in root's home.
func notHere(err error) bool {
	_, closed := os.Stat(".")
	return errors.Is(err, fs.ErrNotExist) || (err != nil && closed != nil)
}

// logsHere returns the data directories that are beside applications' files here.
func logsHere() []string {
	dirs, _ := filepath.Glob("*" + appfile.DirSuffix) // fails for a bad pattern
	return slices.DeleteFunc(dirs, func(dir string) bool { return !isLog(dir) })
}

// noteOtherLogs names the logs in the working directory that a command passes over because its
// line names none.
func noteOtherLogs(command *kong.Context, w io.Writer) {
	dir, file := findFlag(command.Selected(), "dir"), findFlag(command.Selected(), "file")
	if dir == nil || dir.Default != usualDir || isGiven(command, dir) || (file != nil && isGiven(command, file)) {
		return
	}
	if others := logsHere(); len(others) > 0 {
		fmt.Fprintf(w, "outlog: using %s; --dir names another log, such as %s\n", usualDir, human.Printable(strings.Join(others, " or ")))
	}
}

// dirOf is the directory that a parsed command line is about.
func dirOf(command *kong.Context) string {
	for _, f := range command.Selected().Flags {
		if f.Name == "dir" {
			return f.Target.String()
		}
	}
	return defaultDir()
}

// newDataDir makes the directory that a command fills, or accepts an empty one. It
// never uses a directory that holds data. Without a name it is a temporary one.
func newDataDir(command, name string) (dir string, temporary bool, err error) {
	if name == "" {
		dir, err = os.MkdirTemp("", "outlog-"+command+"-") // mode 0700
		return dir, true, err
	}
	if dir, err = filepath.Abs(name); err != nil {
		return "", false, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", false, err
	}
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) > 0 {
		err = fmt.Errorf("%s is not empty; give %s a directory of its own", dir, command)
	}
	return dir, false, err
}

// options returns the options of a node on the directory, or on the database file that
// was named instead. A file with a stream next to it belongs to a data directory; a
// file with a data directory next to it belongs to an application.
func (d dataDir) options() node.Options {
	if info, err := os.Stat(d.Dir); err != nil || !info.Mode().IsRegular() {
		return node.Options{Dir: d.Dir}
	}
	file := platform.Resolve(d.Dir)
	if beside := appfile.Dir(file); isLog(beside) {
		return node.Options{Dir: beside}
	}
	o := node.Options{Dir: filepath.Dir(file)}
	database, stream := o.Paths()
	if _, err := os.Stat(stream); err == nil && database == file {
		return o
	}
	return node.Options{DB: file}
}

// isLog reports whether a data directory has a log.
func isLog(dir string) bool {
	_, err := os.Stat(node.DatabasePath(dir))
	return err == nil
}

func (d dataDir) database() string {
	database, _ := d.options().Paths()
	return platform.Resolve(database) // beside which its other files are
}

func (d dataDir) stream() string {
	_, stream := d.options().Paths()
	return stream
}

// folder is the directory that the database is in.
func (d dataDir) folder() string { return filepath.Dir(d.database()) }

// openReader opens the directory's database for reading, whether or not a node is running.
func (d dataDir) openReader(ctx context.Context, migrations ...store.Migrations) (*store.DB, error) {
	return store.OpenReader(ctx, d.database(), migrations...)
}

// databaseWait is how long a command waits for the database: longer than the service takes to
// interrupt a handler that hangs (platform.AskOwner).
const databaseWait = 15 * time.Second

// openWriter opens the directory's database for writing, whether or not a node is
// running. The database must be at this program's version.
func (d dataDir) openWriter(ctx context.Context) (*store.DB, error) {
	// While a service runs, checkpoints are left to it or to its external checkpointer.
	_, beside, err := platform.OwnerOf(d.database())
	return store.Open(ctx, store.Options{Path: d.database(), NoMigrate: true, Readers: 2, CacheMiB: 8, ExternalCheckpoint: beside || err != nil,
		BusyTimeout: databaseWait})
}
