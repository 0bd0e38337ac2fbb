package backups

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
)

// Record is the file next to a log that says how its backups have gone. Commands and health read it instead of the
// directory, whose disk may hang. It has no say in which backup is deleted.
type Record struct {
	Last *Last `json:"last,omitempty"`

	// Mount is where the disk of the last backup was mounted.
	Mount string `json:"mount,omitempty"`
	// Strays is the number of backups of this path that are never deleted, such as those from before a restore.
	Strays int `json:"strays,omitempty"`

	// DueSince is when the first attempt after the last backup began. It is zero if there was none.
	DueSince time.Time `json:"due_since,omitzero"`
	// Failure is why the last attempt has failed, or nil.
	Failure *Failure `json:"failure,omitempty"`
}

// Last describes the last sound backup. It is a part of `outlog status --json`.
type Last struct {
	Path       string    `json:"path"`
	At         time.Time `json:"at"`
	IsSameDisk bool      `json:"same_disk"` // The backup is on the log's own disk.
}

// Failure is a failed attempt, in the words of its alarm.
type Failure struct {
	Detail string `json:"detail"`
	Advice string `json:"advice"`
}

func recordPath(database string) string { return datadir.LastBackup.Of(platform.Resolve(database)) }

// ReadRecord returns the record of a log, or the zero value if it has none that can be read.
func ReadRecord(database string) Record {
	text, err := os.ReadFile(recordPath(database))
	if err != nil {
		return Record{}
	}

	var record Record
	if err := json.Unmarshal(text, &record); err != nil {
		return Record{}
	}
	return record
}

func (r Record) save(database string) error {
	text, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(recordPath(database), text)
}

func restoreMarkPath(database string) string {
	return datadir.LastRestore.Of(platform.Resolve(database))
}

// MarkRestored gives a log a new origin, so that it never deletes the backups from before its restore. The file's id
// does not suffice: some file systems have none, and a copy over the file keeps it.
func MarkRestored(database string) error {
	return platform.ReplaceFileDurably(restoreMarkPath(database), []byte(rand.Text()))
}

func unstartedPath(database string) string { return datadir.Unstarted.Of(platform.Resolve(database)) }

// MarkUnstarted records that a log was restored, and has not run since. Its journal mode cannot say that, because
// A command may open the log before its node does.
func MarkUnstarted(database string) error {
	return platform.ReplaceFileDurably(unstartedPath(database), nil)
}

// IsUnstarted reports whether MarkUnstarted was called for a log, and MarkStarted not yet.
func IsUnstarted(database string) bool { return platform.Exists(unstartedPath(database)) }

// MarkStarted records that a log has run. If that fails, the next start only reports the log's health once more.
func MarkStarted(database string) { _ = os.Remove(unstartedPath(database)) }

// RecordRestored gives a log that has lost its record the backup from which it was restored. Without that, it would
// not notice that the backups' disk is no longer mounted.
func RecordRestored(database string, from Manifest) error {
	if ReadRecord(database).Last != nil {
		return nil
	}
	return recordOf(database, from).save(database)
}

// recordOf returns the record of a log whose last sound backup is last.
func recordOf(database string, last Manifest) Record {
	dir := filepath.Dir(last.Path)
	return Record{
		Last:  &Last{Path: last.Path, At: last.At, IsSameDisk: platform.IsSameVolume(dir, database)},
		Mount: mountOf(dir),
	}
}

// originOf returns the origin of the backups that a log makes now.
func originOf(database, logID string) (Origin, error) {
	mark, err := os.ReadFile(restoreMarkPath(database))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Origin{}, err
	}
	return Origin{LogID: logID, Database: database, FileID: platform.FileID(database), RestoreMark: string(mark)}, nil
}

// RestoringPath returns the file that exists while a restore has left a mixture of old and restored files.
func RestoringPath(database string) string { return datadir.Restoring.Of(platform.Resolve(database)) }

// CheckNotRestoring returns an error if a restore has begun, and has not finished.
func CheckNotRestoring(database string) error {
	_, err := os.Lstat(RestoringPath(database))
	if err != nil {
		return nil // The start reports a directory that cannot be read.
	}
	return fmt.Errorf("a restore of %s has not finished; if it was interrupted, run the same `outlog restore` again", database)
}
