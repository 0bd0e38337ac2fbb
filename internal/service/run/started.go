package run

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
	"outlog/internal/service/settings"
	"outlog/node"
)

// startedName is the file in the data directory that records how the service was last started.
// Other commands read it, so that they see the same settings from any working directory.
const startedName = "settings.json"

// startRecord is the content of that file. It holds no secrets.
type startRecord struct {
	Dir      string              `json:"dir"` // differs in a copy of the directory
	File     string              `json:"file,omitempty"`
	Flags    map[string][]string `json:"flags"`              // also those that were given as variables
	Archives bool                `json:"archives,omitempty"` // it wrote events to an archive before deleting them
	// Application says that it runs one as its child.
	Application bool `json:"application,omitempty"`
}

// recordStart writes the record, unless a file of the user has its name. The caller owns the directory.
func (c *Config) recordStart(hasApplication bool) error {
	path := filepath.Join(c.Dir, startedName)
	if hasForeignRecord(c.Dir) {
		return fmt.Errorf("%s is not outlog's file, so it was kept; give outlog a directory of its own with dir", path)
	}
	text, err := json.MarshalIndent(startRecord{realPath(c.Dir), platform.Absolute(c.File), c.Overrides(), c.Archive != "", hasApplication}, "", "  ")
	if err != nil {
		return err
	}
	if err = platform.ReplaceFile(path, append(text, '\n')); err != nil {
		_ = os.Remove(path) // no record is better than that of an earlier start
	}
	return err
}

// hasForeignRecord reports whether the record's file holds other JSON. A damaged record is not foreign.
func hasForeignRecord(dir string) bool {
	r, err := readRecord(dir)
	if err != nil {
		return errors.As(err, new(*json.UnmarshalTypeError))
	}
	return r.Dir == ""
}

// refuseEmptiedLog returns an error if the log of a recorded start has no bytes, which SQLite would
// take for a new database. It removes the record of a deleted log, because a new log is empty at first.
func (c *Config) refuseEmptiedLog() error {
	if !HasRunIn(c.Dir) {
		return nil
	}
	if _, err := os.Stat(node.DatabasePath(c.Dir)); errors.Is(err, os.ErrNotExist) {
		_ = os.Remove(filepath.Join(c.Dir, startedName)) // the node reports a directory that cannot be written
		_ = os.Remove(stakesPath(logIn(c.Dir)))
	}
	if isEmptied(c.Dir) {
		return damaged(c.Dir, errEmptied)
	}
	return nil
}

// Started returns where the settings of the last start in a data directory came from.
//
// It ignores the record in a copy of the directory, which would lead to the original's files and
// servers. Root also ignores the record of another user, who could use it to make root read and
// write any file.
func Started(dir string) (in settings.Input, found bool) {
	r, err := readRecord(dir)
	if err != nil || r.Dir != realPath(dir) || ownerBesideRoot(filepath.Join(dir, startedName)) != "" {
		return in, false
	}
	if info, err := os.Stat(r.File); r.File != "" && (err != nil || !info.Mode().IsRegular()) {
		r.File = "" // it was removed, or was a pipe
	}
	if r.Flags == nil {
		r.Flags = map[string][]string{}
	}
	if r.chosenByFlag() || !Describes(r.File, dir) { // otherwise the file is its source
		r.Flags["dir"] = []string{dir}
	}
	return settings.Input{File: relativePath(r.File), Started: r.Flags}, true
}

// LogsOf returns the data directories next to a configuration file that the file has led to at
// their last start. It does not read the file, which may have been edited since.
func LogsOf(file string) (dirs []string) {
	if file == "" {
		return nil
	}
	entries, _ := os.ReadDir(filepath.Dir(file)) // a folder that cannot be listed shows none
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}
		dir := filepath.Join(filepath.Dir(file), entry.Name())
		if !platform.Exists(node.DatabasePath(dir)) {
			continue
		}
		r, err := readRecord(dir)
		if err == nil && r.Dir == realPath(dir) && realPath(r.File) == realPath(file) && !r.chosenByFlag() {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// chosenByFlag reports whether the command line, and not the file, has led to the data directory.
func (r startRecord) chosenByFlag() bool { return len(r.Flags["dir"])+len(r.Flags["db"]) > 0 }

// warnOfFormerLogs warns if an edit of the file is about to begin an empty log.
func (c *Config) warnOfFormerLogs() {
	start := startRecord{Flags: c.Overrides()}
	if c.Dir == "" || start.chosenByFlag() || platform.Exists(node.DatabasePath(c.Dir)) {
		return
	}
	for _, dir := range LogsOf(c.File) {
		c.Warnings = append(c.Warnings, c.Errorf("dir", "a start begins an empty log, but this file has used the log in %s, which keeps its undelivered events and signing secrets; to continue there, set dir to it", dir).Error())
	}
}

// warnOfLostFile warns if the settings of the last start lack its configuration file.
func (c *Config) warnOfLostFile() {
	if c.File != "" {
		return
	}
	if r, _ := readRecord(c.Dir); r.File != "" {
		c.Warnings = append(c.Warnings, c.Redact("the last start has read "+relativePath(r.File)+", which is gone, so these settings are only its flags and variables; put the file back before the next start"))
	}
}

func readRecord(dir string) (r startRecord, err error) {
	err = readJSON(filepath.Join(dir, startedName), &r)
	return r, err
}

// Archived reports whether the service last ran with an archive. Unlike Started, it also uses the
// record of a copy or of another user, because the result names no file.
func Archived(dir string) bool {
	r, _ := readRecord(dir)
	return r.Archives
}

// CopyRecord copies the record into a backup, if there is one. It applies again once the backup
// is restored to the original's path. It also copies the times of an overlapping deployment.
func CopyRecord(from, to string) error {
	for _, name := range []string{startedName, filepath.Base(overlapPath(from))} {
		text, err := os.ReadFile(filepath.Join(from, name))
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(to, name), text, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// Describes reports whether a configuration file has this data directory.
func Describes(file, dir string) bool {
	its, err := FindDir(file)
	return err == nil && realPath(its) == realPath(dir)
}

// FileNextTo returns the configuration file in the folder that contains a data directory, or ""
// if no file there describes that directory. It ignores another user's file, because the folder
// may be one that all users can write to.
func FileNextTo(dir string) string {
	for _, name := range []string{FileName, "outlog.yml"} {
		if file := filepath.Join(filepath.Dir(platform.Absolute(dir)), name); platform.IsTrusted(file) && Describes(file, dir) {
			return relativePath(file)
		}
	}
	return ""
}
