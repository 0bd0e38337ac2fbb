package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/platform"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/timers"
	"outlog/internal/run/settings"
	"outlog/node"
	"outlog/store"
)

// startRecord describes how the service was last started. Other commands read it, so that they see the same settings
// from any working directory. It holds no secrets.
type startRecord struct {
	// Dir is the real path of the data directory. A mismatch reveals a copied or moved directory.
	Dir string `json:"dir"`
	// File is the absolute path of the configuration file, if there was one.
	File string `json:"file,omitempty"`
	// Flags also includes the settings that were given as environment variables.
	Flags map[string][]string `json:"flags"`
	// Archives is true if the service writes events to an archive before it deletes them.
	Archives bool `json:"archives,omitempty"`
	// HasChild is true if the service runs the application as its child process.
	HasChild bool `json:"application,omitempty"`
}

// recordStart saves this start's configuration path and flags in the data directory, so that other
// commands use the same settings. It refuses to overwrite a user's file of the same name. The
// caller must own the data directory.
func (c *Config) recordStart(hasChild bool) error {
	path := datadir.StartRecord.In(c.Dir)
	if hasForeignRecord(c.Dir) {
		return fmt.Errorf("%s is not outlog's file, so it was kept; give outlog a directory of its own with dir", path)
	}

	record := startRecord{
		Dir:      realPath(c.Dir),
		File:     platform.Absolute(c.File),
		Flags:    c.Overrides(),
		Archives: c.Archive != "",
		HasChild: hasChild,
	}
	text, err := json.MarshalIndent(record, "", "  ")
	if err != nil {
		return err
	}

	if err = platform.ReplaceFile(path, append(text, '\n')); err != nil {
		_ = os.Remove(path) // An outdated record would be worse than none.
	}
	return err
}

// hasForeignRecord reports whether the settings.json in dir belongs to another program. That is so
// if it is valid JSON, but lacks the shape of outlog's startRecord. Invalid JSON counts as outlog's
// own, damaged file.
func hasForeignRecord(dir string) bool {
	r, err := readStartRecord(dir)
	if err != nil {
		return errors.As(err, new(*json.UnmarshalTypeError))
	}
	return r.Dir == ""
}

// refuseEmptiedLog returns an error if outlog has run in the data directory, but the log's file has
// a size of zero. SQLite would mistake that file for a new database.
func (c *Config) refuseEmptiedLog() error {
	if !HasRunIn(c.Dir) {
		return nil
	}

	// If the log was deleted, remove the traces of the earlier start. The new log's file is empty
	// at first, and would otherwise be mistaken for a damaged one.
	if _, err := os.Stat(node.DatabasePath(c.Dir)); errors.Is(err, os.ErrNotExist) {
		_ = os.Remove(datadir.StartRecord.In(c.Dir)) // The node reports a directory that cannot be written.
		_ = os.Remove(preconditionsPath(resolvedLogPath(c.Dir)))
	}

	if isLogFileEmpty(c.Dir) {
		return newDamagedError(c.Dir, errEmptyLogFile)
	}
	return nil
}

// LastStartInput returns the configuration file and the flags of the last start in a data
// directory.
func LastStartInput(dir string) (input settings.Input, found bool) {
	record, err := readStartRecord(dir)
	if err != nil {
		return input, false
	}

	// The record in a copy would lead to the original's files and servers.
	isCopy := record.Dir != realPath(dir)
	// With a forged record, another user could make root read and write any file.
	isUntrusted := otherOwnerIfRoot(datadir.StartRecord.In(dir)) != ""
	if isCopy || isUntrusted {
		return input, false
	}

	if !isRegularFile(record.File) {
		record.File = "" // The file was removed, or was a pipe.
	}
	if record.Flags == nil {
		record.Flags = map[string][]string{}
	}
	// The returned settings must lead to dir. Add --dir unless the file alone still does that.
	isDirFromFile := !record.isDirFromFlags() && UsesDataDir(record.File, dir)
	if !isDirFromFile {
		record.Flags["dir"] = []string{dir}
	}
	return settings.Input{File: relativePath(record.File), ServiceOverrides: record.Flags}, true
}

func isRegularFile(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	return info.Mode().IsRegular()
}

// DirsUsedBy returns the data directories next to a configuration file that were last started from
// that file. It relies on their start records, because the file may have been edited since.
func DirsUsedBy(file string) []string { return dirsUsedIn(filepath.Dir(file), file) }

// dirsUsedIn is DirsUsedBy for the data directories in any folder.
func dirsUsedIn(folder, file string) (dirs []string) {
	if file == "" {
		return nil
	}

	entries, _ := os.ReadDir(folder) // An unreadable folder counts as empty.
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}
		dir := filepath.Join(folder, entry.Name())
		if !platform.Exists(node.DatabasePath(dir)) {
			continue
		}

		record, err := readStartRecord(dir)
		if err != nil {
			continue
		}
		isCopy := record.Dir != realPath(dir)
		isDirFromFile := realPath(record.File) == realPath(file) && !record.isDirFromFlags()
		if isDirFromFile && !isCopy {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// isDirFromFlags reports whether a flag or its variable determined the data directory, rather than
// the configuration file.
func (r startRecord) isDirFromFlags() bool { return len(r.Flags["dir"])+len(r.Flags["db"]) > 0 }

// formerLogs returns the data directories that the configuration file has used, if a start would create a new
// log. That happens after an edit of `database` or `dir`.
func (c *Config) formerLogs() []string {
	start := startRecord{Flags: c.Overrides()}
	if c.Dir == "" || start.isDirFromFlags() || platform.Exists(node.DatabasePath(c.Dir)) {
		return nil
	}

	dirs := DirsUsedBy(c.File)
	if folder := filepath.Dir(c.Dir); realPath(folder) != realPath(filepath.Dir(c.File)) {
		dirs = append(dirs, dirsUsedIn(folder, c.File)...)
	}
	return dirs
}

func (c *Config) warnOfFormerLogs() {
	for _, dir := range c.formerLogs() {
		c.warnf("dir", "a start begins an empty log, but this file has used the log in %s, "+
			"which keeps its undelivered events and signing secrets; to continue there, set dir to it", dir)
	}
}

// RefuseAbandonedLog returns an error if the application's file seems to have been renamed without its log, and
// that log is still needed.
func (c *Config) RefuseAbandonedLog(ctx context.Context) error {
	isDefaultDir := slices.ContainsFunc(c.Files(), func(file string) bool {
		return realPath(c.Dir) == realPath(platform.DataDirOf(platform.Absolute(file)))
	})
	if !isDefaultDir { // The user or a test helper has chosen it.
		return nil
	}

	// A variable may name a new file for each run. After a rename, even a finished log knows which rows were sent.
	isFromVariable := c.HasVariable("database")
	for _, dir := range c.formerLogs() {
		file, wasDefault := strings.CutSuffix(dir, datadir.DirSuffix)
		if !wasDefault || platform.Exists(file) {
			continue
		}
		if !isFromVariable || !isFinished(ctx, dir) {
			return c.Errorf("database", "%s is gone, and this start would abandon the undelivered events and signing secrets in %s; "+
				"set dir to that directory, or delete it to begin an empty log", file, dir)
		}
	}
	return nil
}

// isFinished reports whether a log provably has no generated secret, invalid row, undelivered event or pending reminder.
func isFinished(ctx context.Context, dir string) bool {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return false
	}
	defer db.Close()

	isNeeded, err := hasSecretOrWork(ctx, db.Reader())
	if err != nil {
		return false
	}
	return !isNeeded
}

func hasSecretOrWork(ctx context.Context, q store.Querier) (bool, error) {
	hasSecret, err := webhook.HasStoredSecrets(ctx, q)
	if err != nil {
		return false, err
	}
	hasInvalidRow, err := store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM intake_held`), new(int))
	if err != nil {
		return false, err
	}
	nextReminder, err := timers.NextDue(ctx, q)
	if err != nil {
		return false, err
	}
	if hasSecret || hasInvalidRow || !nextReminder.IsZero() {
		return true, nil
	}

	names, err := consumerstate.Names(ctx, q)
	if err != nil {
		return false, err
	}
	for _, name := range names {
		undelivered, err := delivery.CountUndelivered(ctx, q, name)
		if err != nil {
			return false, err
		}
		if len(undelivered) > 0 {
			return true, nil
		}
	}
	return false, nil
}

// warnOfMissingConfigFile warns if the configuration file of the last start no longer exists.
func (c *Config) warnOfMissingConfigFile() {
	if c.File != "" {
		return
	}
	if r, _ := readStartRecord(c.Dir); r.File != "" {
		c.Warnings = append(c.Warnings, c.Redact("the last start has read "+relativePath(r.File)+", which is gone, "+
			"so these settings are only its flags and variables; put the file back before the next start"))
	}
}

func readStartRecord(dir string) (r startRecord, err error) {
	err = readJSON(datadir.StartRecord.In(dir), &r)
	return r, err
}

// lastDir returns the path that a data directory had at its last start, or "".
func lastDir(dir string) string {
	r, _ := readStartRecord(dir)
	return r.Dir
}

// UsesArchive reports whether the service last ran with an archive. Unlike LastStartInput, it also
// trusts the record of a copy or of another user, because the result leads to no file.
func UsesArchive(dir string) bool {
	r, _ := readStartRecord(dir)
	return r.Archives
}

// UsesDataDir reports whether dir is the data directory of a configuration file.
func UsesDataDir(file, dir string) bool {
	configuredDir, err := FindDir(file)
	if err != nil {
		return false
	}
	return realPath(configuredDir) == realPath(dir)
}

// ConfigFileNextTo looks in a data directory's parent folder for a configuration file that uses the
// directory. It returns "" if there is none. It ignores another user's file, because the parent
// folder may be writable by all users.
func ConfigFileNextTo(dir string) string {
	for _, name := range []string{FileName, "outlog.yml"} {
		file := filepath.Join(filepath.Dir(platform.Absolute(dir)), name)
		if platform.IsTrusted(file) && UsesDataDir(file, dir) {
			return relativePath(file)
		}
	}
	return ""
}
