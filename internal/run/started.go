package run

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"

	"outlog/internal/platform"
	"outlog/internal/settings"
)

// startedName is the file in the data directory that records how the service was last started.
// Other commands read it, so that they see the same settings from any working directory.
const startedName = "settings.json"

// startRecord is the content of that file. It holds no secrets.
type startRecord struct {
	Dir   string              `json:"dir"` // differs in a copy of the directory
	File  string              `json:"file,omitempty"`
	Flags map[string][]string `json:"flags"` // also those that were given as variables
}

// recordStart writes the record. The caller owns the directory.
func (c *Config) recordStart() error {
	text, err := json.MarshalIndent(startRecord{realPath(c.Dir), platform.Absolute(c.File), c.Overrides()}, "", "  ")
	if err != nil {
		return err
	}
	path := filepath.Join(c.Dir, startedName)
	if err = os.WriteFile(path+".new", append(text, '\n'), 0o600); err == nil {
		err = os.Rename(path+".new", path)
	}
	if err != nil { // no record is better than that of an earlier start
		_, _ = os.Remove(path+".new"), os.Remove(path)
	}
	return err
}

// Started returns where the settings of the last start in a data directory came from.
//
// It ignores the record in a copy of the directory, which would lead to the original's files and
// servers. Root also ignores the record of another user, who could use it to make root read and
// write any file.
func Started(dir string) (in settings.Input, found bool) {
	path := filepath.Join(dir, startedName)
	text, err := os.ReadFile(path)
	var r startRecord
	if errors.Join(err, json.Unmarshal(text, &r)) != nil || r.Dir != realPath(dir) || ownerBesideRoot(path) != "" {
		return in, false
	}
	if info, err := os.Stat(r.File); r.File != "" && (err != nil || !info.Mode().IsRegular()) {
		r.File = "" // it was removed, or was a pipe
	}
	if r.Flags == nil {
		r.Flags = map[string][]string{}
	}
	r.Flags["dir"] = []string{dir}
	return settings.Input{File: near(r.File), Started: r.Flags}, true
}
