package replica

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"outlog/internal/base/platform"
)

// LogName is the log's name in a replica. An application's file has its base name.
const LogName = "log"

// CheckNames refuses application files that would overwrite each other, or the log, in a replica.
func CheckNames(applicationFiles []string) error {
	pathByName := map[string]string{LogName: "the log"}
	for _, path := range applicationFiles {
		name := strings.ToLower(filepath.Base(path)) // A folder's file system may ignore the case.
		if other, isTaken := pathByName[name]; isTaken {
			return fmt.Errorf("%s and %s would both be named %s in the replica; rename a file, or list a link to it",
				other, path, name)
		}
		pathByName[name] = path
	}
	return nil
}

// CheckFiles returns an error if a log and the application's files cannot be replicated as they are now. It accepts
// files that do not exist yet.
func CheckFiles(log string, applicationFiles []string) error {
	if err := CheckNames(applicationFiles); err != nil {
		return err
	}

	for _, path := range applicationFiles {
		if platform.JournalFormat(path) == platform.RollbackJournal {
			return NotInWALMode(path)
		}
	}
	for _, path := range append([]string{log}, applicationFiles...) {
		path = platform.RealPath(path)
		if strings.ContainsAny(path, "?#%") { // Litestream puts the path into a URI without escaping it.
			return fmt.Errorf("%s cannot be replicated, because its path has one of the characters ? # %%; move it", path)
		}
		if err := checkNoLitestream(path); err != nil {
			return err
		}
	}
	return nil
}

// NotInWALMode returns the error for a file with a rollback journal. outlog never changes the mode, because that
// would lock out an application that cannot use a -wal.
func NotInWALMode(path string) error {
	return fmt.Errorf("%s cannot be replicated, because it is not in WAL mode; "+
		"let the application run PRAGMA journal_mode = wal", path)
}

// checkNoLitestream refuses a file that a Litestream process follows. Two followers keep each other from restarting
// the -wal, which then grows without limit.
func checkNoLitestream(path string) error {
	folder := platform.LitestreamFolder(platform.RealPath(path))
	if platform.Exists(folder) {
		return fmt.Errorf("a Litestream process replicates %s too; stop it, and delete %s", path, folder)
	}
	return nil
}

// IsEmpty reports whether a database has never had a commit.
func IsEmpty(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return os.IsNotExist(err)
	}
	return info.Size() == 0
}
