package run

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"outlog/internal/base/damage"
	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

// recoveryRecord describes the last recovery: the quarantine of a damaged log, or an operator's
// choice of where a new log starts. It is stored in a file next to the log.
type recoveryRecord struct {
	At        time.Time `json:"at,omitzero"`
	File      string    `json:"file,omitempty"` // The name of the quarantined log.
	Automatic bool      `json:"by_itself"`
	// From overrides the setting `from` until the new log has read all the application's files.
	From string `json:"from,omitempty"`
	// Unreported is true until the new log has the recovery in its history.
	Unreported bool `json:"unreported,omitempty"`
}

func recoveryPath(dir string) string { return datadir.Recovered.In(dir) }

// readRecovery returns the zero value if there is no record.
func readRecovery(dir string) (r recoveryRecord) {
	_ = readJSON(recoveryPath(dir), &r) // Without the record, the start asks for --from.
	return r
}

func readJSON(path string, value any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, value)
}

func writeJSON(path string, value any) error {
	text, err := json.Marshal(value)
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(path, append(text, '\n'))
}

// resolvedLogPath returns the path of a data directory's database, with symbolic links resolved.
// Files such as the lock and the damage marker are next to that path.
func resolvedLogPath(dir string) string { return platform.Resolve(node.DatabasePath(dir)) }

// QuarantineLog renames a damaged log, and returns its new path. The next start then imports every
// row of the application's tables into a new log.
//
// The caller must hold the log's lock, and must have closed the database. It is safe to call
// QuarantineLog again after a crash.
func QuarantineLog(lock *platform.Lock, dir string) (string, error) {
	return quarantineLog(lock, dir, false)
}

// quarantineLog renames a damaged log, deletes the files that depend on it, and returns its new
// path. It first records that the next start must import all rows again. automatic is false if an
// operator has asked for the recovery.
func quarantineLog(lock *platform.Lock, dir string, automatic bool) (string, error) {
	_, stream := node.Options{Dir: dir}.Paths()
	database, now := resolvedLogPath(dir), time.Now()
	newPath := datadir.Damaged.Of(database) + now.UTC().Format("20060102T150405.000")

	record := recoveryRecord{
		At:         now,
		File:       filepath.Base(newPath),
		Automatic:  automatic,
		From:       intake.Beginning,
		Unreported: true,
	}
	if err := writeJSON(recoveryPath(dir), record); err != nil {
		return "", err
	}

	if err := deleteDerivedFiles(lock, database, stream); err != nil {
		return "", err
	}

	// The WAL moves first, because a start refuses a WAL without its database.
	for _, suffix := range []string{"-wal", ""} {
		err := platform.Rename(database+suffix, newPath+suffix)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", err
		}
	}

	if err := deleteFiles(database, stream, []string{database + "-shm"}, datadir.DatabaseFile); err != nil {
		return "", err
	}
	return newPath, platform.SyncDir(filepath.Dir(database))
}

// addRecoveryToHistory adds the last recovery to the history of the new log. After an error, the
// next start tries again.
func (r *Runner) addRecoveryToHistory(ctx context.Context) {
	dir := r.currentConfig().Dir
	record := readRecovery(dir)
	if !record.Unreported {
		return
	}

	detail := "a new log has replaced one that had disappeared"
	if record.File != "" {
		detail = "a new log has replaced the one in " + record.File
	}
	err := r.node.Store().Update(ctx, func(tx *store.Tx) error {
		return health.AppendHistory(ctx, tx, record.At, parked.VerbLogReplaced, detail)
	})
	if err != nil {
		r.log.Warn("could not add the recovery to the history", "error", err)
		return
	}

	record.Unreported = false
	_ = writeJSON(recoveryPath(dir), record) // health.AppendHistory ignores a repeat.
}

// HasRunIn reports whether `outlog run` has used a directory. It does not read the log, which may
// be damaged.
func HasRunIn(dir string) bool {
	record, _ := readStartRecord(dir)
	return record.Dir != "" || platform.Exists(preconditionsPath(resolvedLogPath(dir)))
}

// IsRecovering reports whether a recovery waits for the next start.
func IsRecovering(dir string) bool { return readRecovery(dir).From != "" }

// ReleasesOnRequest reports whether the service that last started in a directory releases its log
// when a command asks for it. Only a service with a child process does.
func ReleasesOnRequest(dir string) bool {
	record, _ := readStartRecord(dir)
	return record.HasChild
}

func newDamagedError(dir string, cause error) error {
	return &damage.LogError{Database: node.DatabasePath(dir), Cause: cause}
}

// ClassifyOpenError refines an error from opening the log in a directory. If `outlog run` has used
// the directory, a file that is empty or not recognized as a log must be damaged, so the result is
// a *damage.LogError. Any other error is returned unchanged.
func ClassifyOpenError(dir string, err error) error {
	if !HasRunIn(dir) {
		return err
	}
	if isLogFileEmpty(dir) {
		return newDamagedError(dir, errEmptyLogFile)
	}
	if errors.Is(err, store.ErrForeign) {
		return newDamagedError(dir, health.AsDamage(err))
	}
	return err
}

var errEmptyLogFile = damage.Errorf("it is empty, although outlog has run there")

func isLogFileEmpty(dir string) bool {
	info, err := os.Stat(node.DatabasePath(dir))
	if err != nil {
		return false
	}
	return info.Size() == 0
}

// checkLogFile checks the whole log in a directory for damage. damageErr describes the damage, and
// err is set if the log could not be checked.
func checkLogFile(ctx context.Context, dir string) (damageErr, err error) {
	if isLogFileEmpty(dir) {
		return errEmptyLogFile, nil
	}
	return health.CheckFile(ctx, node.DatabasePath(dir), intake.Check)
}
