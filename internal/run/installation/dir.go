package installation

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/run"
	"outlog/node"
)

// FindDir searches for the data directory if the user has named none. It tries OUTLOG_RUN_DB, then
// the working directory, and then the installed service. If all fail, it returns FallbackDir.
func FindDir() string {
	if dir, _ := dataDirFromEnv(); dir != "" { // Request.AmbiguityWarning reports the error.
		return dir
	}
	if dir := localDataDir(); dir != "" {
		return dir
	}
	if locate.HasLog(locate.FallbackDir) {
		return locate.FallbackDir
	}
	if localConfigFile() == "" {
		return cmp.Or(installedDataDir(), locate.FallbackDir)
	}

	// The local configuration has no log yet. Use its directory anyway, so that the command's error
	// shows the right path.
	dir, _ := run.FindDir(localConfigFile())
	return cmp.Or(dir, locate.FallbackDir)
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
		if locate.HasLog(dir) {
			return dir
		}
		return ""
	}

	// The file is missing or invalid, so guess, but only if there is a single candidate. Try the
	// directories that were last started from the file, and then those named like app.db.outlog.
	if dirs := run.DirsUsedBy(localConfigFile()); len(dirs) == 1 {
		return dirs[0]
	}
	if dirs := localLogDirs(); !locate.HasLog(locate.FallbackDir) && len(dirs) == 1 {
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
		if !locate.HasLog(foundDir) || serviceclient.IsRunning(node.DatabasePath(dir)) {
			return fmt.Sprintf("%s no longer leads to the log in %s, which it has used; --dir names that log", file, dir)
		}
	}

	// The search ended at the default directory, although there are other logs here.
	if others := localLogDirs(); foundDir == locate.FallbackDir && len(others) > 0 {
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
	dirs, _ := filepath.Glob("*" + datadir.DirSuffix) // Glob fails only for an invalid pattern.
	return slices.DeleteFunc(dirs, func(dir string) bool { return !locate.HasLog(dir) })
}
