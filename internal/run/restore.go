package run

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/run/intake"
	"outlog/node"
)

// restoreQuietTime is how long a directory must stay unchanged before a copy into it counts as
// complete.
const restoreQuietTime = 3 * time.Second

var errAwaitsRestore = errors.New("the data directory or its log has disappeared, " +
	"and outlog does not replace it with an empty one; " +
	"it continues a few seconds after `outlog restore` has put a backup there; " +
	"to begin a new log instead, run `outlog recover` or restart outlog")

// restoreWatch keeps a waiting outlog out of a data directory that has disappeared, because an
// operator may be restoring a backup.
type restoreWatch struct {
	// lockID identifies the directory by its lock file, which outlasts `recover` and `clear`. It is
	// empty until that file has been seen.
	lockID string

	pending   bool   // The directory has disappeared, and is not back yet.
	listing   string // The last result of listFiles.
	changedAt time.Time
}

// poll detects that an operator is restoring a backup into the data directory, and sets w.pending
// for as long as outlog must stay out of it. A restore begins when the directory's lock file
// disappears or is replaced. It ends when the directory is usable and has stopped changing, or when
// another outlog runs there.
func (w *restoreWatch) poll(dir string, now time.Time) {
	// The id is "" if the lock file is missing, and "unknown" if it exists but the system gives no
	// id.
	lockID := ""
	lock := resolvedLogPath(dir) + ".lock"
	if _, err := os.Stat(lock); err == nil {
		lockID = cmp.Or(platform.FileID(lock), "unknown")
	}
	hasDisappeared := w.lockID != "" && w.lockID != lockID
	if hasDisappeared {
		w.pending = true
	}
	w.lockID = lockID
	if !w.pending {
		return
	}

	if listing := listFiles(dir); listing != w.listing {
		w.listing = listing
		w.changedAt = now
	}
	canStart := platform.Exists(node.DatabasePath(dir)) || IsRecovering(dir)
	isComplete := canStart && now.Sub(w.changedAt) >= restoreQuietTime
	if isComplete || isServed(dir) {
		*w = restoreWatch{lockID: lockID}
	}
}

// listFiles lists the path, size and modification time of everything below a directory. The text
// keeps changing while files are copied into the directory.
func listFiles(dir string) string {
	var listing strings.Builder
	_ = fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return nil // The next start reports what cannot be read.
		}
		if info, err := entry.Info(); err == nil {
			fmt.Fprintln(&listing, path, info.Size(), info.ModTime().UnixNano())
		}
		return nil
	})
	return listing.String()
}

// AllowNewLog records an operator's permission to begin a new log in place of one that has
// disappeared. Without it, a running outlog keeps waiting for a backup. from is the choice of
// --from, and "" means beginning.
func AllowNewLog(dir, from string) error {
	if !platform.Exists(dir) {
		if err := platform.MkdirAllPrivate(dir); err != nil {
			return err
		}
		platform.IgnoreInGit(dir)
	}
	return writeJSON(recoveryPath(dir), recoveryRecord{
		At:         time.Now(),
		From:       cmp.Or(from, intake.Beginning),
		Unreported: true,
	})
}
