package locate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/run"
	"outlog/internal/run/appfile"
	"outlog/internal/run/settings"
	"outlog/node"
	"outlog/store"
)

// Log is a path by which a user refers to a log. It can be a data directory, the application's
// database, or the database of a program that embeds outlog.
type Log string

// Options works out what the user's path refers to. It returns node options with Dir set for a data
// directory, or with DB set for the database of a program that embeds outlog.
func (l Log) Options() node.Options {
	info, err := os.Stat(string(l))
	if err != nil {
		return node.Options{Dir: string(l)}
	}
	if !info.Mode().IsRegular() {
		return node.Options{Dir: string(l)}
	}

	// An application's database has a data directory next to it.
	file := platform.Resolve(string(l))
	if dataDir := appfile.Dir(file); HasLog(dataDir) {
		return node.Options{Dir: dataDir}
	}

	// The database inside a data directory has a stream next to it.
	parent := node.Options{Dir: filepath.Dir(file)}
	database, stream := parent.Paths()
	if database == file && isVisible(stream) {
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

// OpenReader opens the directory's database for reading, whether or not a node is running.
func (l Log) OpenReader(ctx context.Context, migrations ...store.Migrations) (*store.Engine, error) {
	db, err := store.OpenReader(ctx, l.Database(), migrations...)
	if err != nil {
		return nil, l.explainOpenError(err)
	}
	return db, nil
}

// OpenAnyVersion is like OpenReader, but accepts a log that is not migrated yet; see store.OpenAnyVersion.
func (l Log) OpenAnyVersion(ctx context.Context) (*store.Engine, error) {
	db, err := store.OpenAnyVersion(ctx, l.Database())
	if err != nil {
		return nil, l.explainOpenError(err)
	}
	return db, nil
}

// ErrNothingHere says that the command line names no log, and that the working directory has none.
var ErrNothingHere = errors.New("this folder has no " + run.FileName + " and no log")

// explainOpenError makes an error from opening the log more helpful. It recognizes a damaged log.
// It also replaces the advice to create a missing log, if the user has probably meant another
// directory.
func (l Log) explainOpenError(err error) error {
	if dir := l.Options().Dir; dir != "" {
		err = run.ClassifyOpenError(dir, err)
	}
	if errors.Is(err, store.ErrOlder) {
		return l.withLastFailure(err)
	}
	if !errors.Is(err, store.ErrMissing) {
		return err
	}

	if err := platform.CheckLink(l.Folder()); err != nil {
		return err
	}

	foundNothing := l == FallbackDir && localConfigFile() == "" && len(localLogDirs()) == 0
	if foundNothing {
		return ErrNothingHere
	}

	// The user may have named the project's folder instead of the data directory inside it.
	if dirs := run.DirsUsedBy(filepath.Join(string(l), run.FileName)); len(dirs) > 0 {
		return fmt.Errorf("%s is not a data directory, but has one; give --dir %s", l, dirs[0])
	}
	return err
}

// withLastFailure adds why the last start has failed, if it has. That start may have been the migration.
func (l Log) withLastFailure(err error) error {
	record, _, _ := laststart.Read(l.Database()) // Without a record, no failure is known.
	if record.Failure == "" {
		return err
	}
	return fmt.Errorf("%w. The last start ended with an error: %s", err, record.Failure)
}

// OpenWriter opens the directory's database for writing, whether or not a node is
// running. The database must be at this program's version.
func (l Log) OpenWriter(ctx context.Context) (*store.Engine, error) {
	db, err := serviceclient.OpenTables(ctx, l.Database())
	if err != nil {
		return nil, l.explainOpenError(err)
	}
	return db, nil
}

// DirVariable names the log for a command line without --dir.
const DirVariable = "OUTLOG_DIR"

// FallbackDir is the data directory if none is configured.
const FallbackDir = settings.ServeDir

// DefaultDir returns the data directory for a command line without --dir.
func DefaultDir() string { return cmp.Or(os.Getenv(DirVariable), FindDir()) }

// FindDir searches for the data directory if the user has named none. It tries OUTLOG_RUN_DB, then
// the working directory, and then the installed service. If all fail, it returns FallbackDir.
func FindDir() string {
	if dir, _ := dataDirFromEnv(); dir != "" { // Request.AmbiguityWarning reports the error.
		return dir
	}
	if dir := localDataDir(); dir != "" {
		return dir
	}
	if HasLog(FallbackDir) {
		return FallbackDir
	}
	if localConfigFile() == "" {
		return cmp.Or(installedDataDir(), FallbackDir)
	}

	// The local configuration has no log yet. Use its directory anyway, so that the command's error
	// shows the right path.
	dir, _ := run.FindDir(localConfigFile())
	return cmp.Or(dir, FallbackDir)
}

// dataDirFromEnv returns the data directory that a start would use if OUTLOG_RUN_DB is set, and ""
// otherwise. It returns the directory even if that has no log, because a command such as `outlog
// clear` must not fall back to another log.
func dataDirFromEnv() (string, error) {
	if !(Request{}).isAnySet("db") {
		return "", nil
	}

	dir, err := run.FindDirWithEnv(localConfigFile())
	if err != nil {
		return "", errUnknownDir
	}
	return dir, nil
}

// errUnknownDir leaves out the cause, whose text may hold the values of variables.
var errUnknownDir = errors.New("OUTLOG_RUN_DB is set, but the data directory of a start here is unknown; " +
	"`outlog check` says why, and --dir names a log")

// localDataDir returns the data directory that belongs to the working directory, or "" if it finds
// none with a log. Normally the local configuration file says which one that is.
func localDataDir() string {
	dir, err := run.FindDir(localConfigFile())
	if err == nil {
		if HasLog(dir) {
			return dir
		}
		return ""
	}

	// The file is missing or invalid, so guess, but only if there is a single candidate. Try the
	// directories that were last started from the file, and then those named like app.db.outlog.
	if dirs := run.DirsUsedBy(localConfigFile()); len(dirs) == 1 {
		return dirs[0]
	}
	if dirs := localLogDirs(); !HasLog(FallbackDir) && len(dirs) == 1 {
		return dirs[0]
	}
	return ""
}

// AmbiguityWarning returns a warning if the data directory that was found may not be the one that
// the user means, and "" otherwise. If it returns an error, the command must not use the directory.
func (r Request) AmbiguityWarning(foundDir string) (string, error) {
	isExplicit := r.File != "" || r.ExplicitDir() != "" || len(r.Flags["db"]) > 0
	if isExplicit {
		return "", nil
	}

	dir, err := dataDirFromEnv()
	if err != nil {
		return "", err
	}
	if dir != "" {
		return "", nil // OUTLOG_RUN_DB has chosen the directory.
	}
	return localAmbiguityWarning(foundDir), nil
}

// localAmbiguityWarning returns a warning if the working directory's configuration file or its
// other logs suggest a different data directory than foundDir.
func localAmbiguityWarning(foundDir string) string {
	file := localConfigFile()
	formerDirs := run.DirsUsedBy(file)
	isFoundDir := func(dir string) bool { return platform.Absolute(dir) == platform.Absolute(foundDir) }

	// An edit of the file may have changed its data directory. The user probably means the former
	// directory if the new one has no log, or if a service still runs in the former one.
	for _, dir := range formerDirs {
		if isFoundDir(dir) {
			continue
		}
		if !HasLog(foundDir) || serviceclient.IsRunning(node.DatabasePath(dir)) {
			return fmt.Sprintf("%s no longer leads to the log in %s, which it has used; --dir names that log", file, dir)
		}
	}

	// The search ended at the default directory, although there are other logs here.
	if others := localLogDirs(); foundDir == FallbackDir && len(others) > 0 {
		return fmt.Sprintf("using %s; --dir names another log, such as %s", foundDir, strings.Join(others, " or "))
	}

	// If the file is invalid, foundDir is only a guess, unless the file has used it before.
	if file == "" || slices.ContainsFunc(formerDirs, isFoundDir) {
		return ""
	}
	if _, err := run.FindDir(file); err != nil {
		return fmt.Sprintf("using %s, because the data directory of %s is unknown; `outlog check` says why",
			foundDir, file)
	}
	return ""
}

// installedDataDir returns the data directory of the installed service, or "" if it has no log. It
// also returns a directory that this user may not access, so that the command reports the
// permission error.
func installedDataDir() string {
	dir, err := run.FindDir(InstalledFile)
	if err != nil {
		return ""
	}

	_, err = os.Stat(node.DatabasePath(dir))
	if err != nil && !errors.Is(err, fs.ErrPermission) {
		return ""
	}
	return dir
}

// localLogDirs returns the data directories in the working directory that are named after an
// application's file and have a log.
func localLogDirs() []string {
	dirs, _ := filepath.Glob("*" + appfile.DirSuffix) // Glob fails only for an invalid pattern.
	return slices.DeleteFunc(dirs, func(dir string) bool { return !HasLog(dir) })
}

// HasLog reports whether a data directory has a log.
func HasLog(dir string) bool { return isVisible(node.DatabasePath(dir)) }

// isVisible reports whether a path exists and this user can see it. Unlike platform.Exists, it is false in doubt.
func isVisible(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
