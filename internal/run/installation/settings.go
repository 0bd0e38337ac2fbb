// Package installation finds the `outlog run` that a command line refers to: its data directory (dir.go) and its
// settings (settings.go). sidecar.go describes it to the commands that Go programs have too.
package installation

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/cli/locate"
	"outlog/internal/run"
	"outlog/internal/run/settings"
)

// Purpose says what a command needs the settings for. The values are bits, so that they can be
// combined.
type Purpose int

// The purposes, each with its commands.
const (
	Start   Purpose = 1 << iota // `run`
	Check                       // `check`, `send-test` and `secret`
	Examine                     // `config` and `doctor`, which also work for `outlog serve`
	Operate                     // All commands that work on a log
)

// Request holds the parts of a command line that decide which settings are used.
type Request struct {
	Purpose Purpose
	File    string              // The value of --file.
	Flags   map[string][]string // The given flags that are settings, by name.

	HasApplication bool // see settings.Input
}

// precedence lists the possible sources of settings. Find uses the first source that applies to the
// command's purpose and exists.
var precedence = []struct {
	purposes Purpose
	find     func(Request) (settings.Input, bool)
}{
	{Start | Check | Examine | Operate, Request.fromFileFlag},
	{Start | Check, Request.fromLocalFile},
	{Check, Request.fromFlagsWithTarget},
	{Examine, Request.fromRunFlags},
	{Check | Examine | Operate, Request.fromServiceOfLog},
	{Start | Check, Request.fromFlagsAlone},
	{Check, Request.fromInstalledFile},
}

// Find returns where the settings of `outlog run` come from for a command line.
func Find(req Request) (input settings.Input, found bool) {
	for _, source := range precedence {
		if source.purposes&req.Purpose == 0 {
			continue
		}
		if input, found = source.find(req); found {
			return input, true
		}
	}
	return settings.Input{}, false
}

// ErrNoSettings is returned if no source has settings.
var ErrNoSettings = fmt.Errorf("there is no %s in this directory; "+
	"name the file with --file, or the application's database with --db", run.FileName)

// Load finds and reads the settings for a command line. If some are invalid, it returns both the
// settings and an error.
func Load(req Request) (*run.Config, error) {
	input, found := Find(req)
	if !found {
		return nil, ErrNoSettings
	}

	input.HasApplication = req.HasApplication
	config, err := run.Load(input)
	if config == nil && errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w; --file names the configuration, which is %s by default", err, run.FileName)
	}
	if err != nil {
		return config, err
	}

	// If neither --file nor a service's recorded start has chosen the file, the user may expect
	// another file to be read.
	isImplicitChoice := req.File == "" && input.ServiceOverrides == nil
	if req.Purpose&(Start|Check) != 0 && isImplicitChoice {
		config.Warnings = append(config.Warnings, ignoredFileWarnings(input.File)...)
	}
	return config, err
}

// ignoredFileWarnings warns of a configuration file in the working directory that is not being
// read. usedFile is the file that is read instead, or "".
func ignoredFileWarnings(usedFile string) []string {
	if localFile := localConfigFile(); usedFile == "" && localFile != "" {
		return []string{fmt.Sprintf("%s is not read, because the flags describe the service; "+
			"add --file %[1]s to combine both", localFile)}
	}
	if usedFile == run.FileName && locate.IsVisible(shortFileName) {
		return []string{"outlog.yml is not read, because outlog.yaml exists; remove one of them"}
	}
	return nil
}

func (r Request) fromFileFlag() (settings.Input, bool) { return r.input(r.File), r.File != "" }

// fromLocalFile uses the configuration file in the working directory, unless the flags alone
// describe a service.
func (r Request) fromLocalFile() (settings.Input, bool) {
	file := localConfigFile()
	return r.input(file), file != "" && !r.IsWholeService()
}

// fromFlagsWithTarget uses the flags if they name both a database and a webhook. --db alone is not
// enough, because it may just select an existing service.
func (r Request) fromFlagsWithTarget() (settings.Input, bool) {
	return r.input(""), r.isAnySet("db") && r.isAnySet("webhook")
}

// fromRunFlags uses the flags if any of them exists only for `outlog run`, and not for `outlog
// serve`. It adds the local configuration file if a start would read that too.
func (r Request) fromRunFlags() (settings.Input, bool) {
	input, found := r.fromLocalFile()
	if !found {
		input = r.input("")
	}
	return input, r.isAnySet("db", "webhook", "collect")
}

func (r Request) fromFlagsAlone() (settings.Input, bool) {
	return r.input(""), r.IsWholeService() || r.isAnySet("db", "dir")
}

func (r Request) fromInstalledFile() (settings.Input, bool) {
	_, err := os.Stat(InstalledFile)
	return r.input(InstalledFile), !errors.Is(err, fs.ErrNotExist)
}

// fromServiceOfLog finds the log that the command line refers to, and uses the settings of that
// log's service.
func (r Request) fromServiceOfLog() (settings.Input, bool) {
	explicitPath := r.ExplicitDir()
	if db := r.Flags["db"]; explicitPath == "" && len(db) > 0 {
		explicitPath = db[0]
	}

	input, found := settingsOfLog(Log(cmp.Or(explicitPath, FindDir())), explicitPath != "")
	input.Flags = r.flagsWithDataDir()
	return input, found
}

// settingsOfLog finds the settings that belong to a log. isExplicit says that the user has named
// the log.
//
// Each start records its configuration file and flags in the data directory. That record wins while
// the service runs. Otherwise a configuration file that uses the directory wins, and the record is
// the last resort.
func settingsOfLog(log locate.Log, isExplicit bool) (settings.Input, bool) {
	dir := log.Options().Dir
	if dir == "" {
		return settings.Input{}, false
	}

	lastStart, hasRecord := run.LastStartInput(dir)
	if hasRecord && serviceclient.IsRunning(log.Database()) {
		return lastStart, true
	}

	localFile := localConfigFile()
	for _, file := range []string{localFile, InstalledFile} {
		if run.UsesDataDir(file, dir) {
			return settings.Input{File: file}, true
		}
	}
	isBeforeFirstStart := localFile != "" && !isExplicit && !locate.HasLog(dir)
	if isBeforeFirstStart {
		return settings.Input{File: localFile}, true
	}

	// A directory that was moved or copied has no valid record.
	if file := run.ConfigFileNextTo(dir); !hasRecord && file != "" {
		return settings.Input{File: file}, true
	}
	return lastStart, hasRecord
}

// input combines a configuration file with the request's flags. file may be empty.
func (r Request) input(file string) settings.Input {
	if r.Purpose&(Examine|Operate) != 0 {
		return settings.Input{File: file, Flags: r.flagsWithDataDir()}
	}
	return settings.Input{File: file, Flags: r.Flags}
}

// flagsWithDataDir returns a copy of the flags in which --dir is a data directory. The user may
// have given the path of a database file instead.
func (r Request) flagsWithDataDir() map[string][]string {
	flags := map[string][]string{}
	maps.Copy(flags, r.Flags)
	if dir := r.ExplicitDir(); dir != "" {
		flags["dir"] = []string{cmp.Or(Log(dir).Options().Dir, dir)}
	}
	return flags
}

// ExplicitDir returns --dir or its variable, or "".
func (r Request) ExplicitDir() string {
	return cmp.Or(strings.Join(r.Flags["dir"], ""), os.Getenv(locate.DirVariable))
}

// IsWholeService reports whether the command line describes a whole service. A file that happens to
// be in the working directory must not add targets to such a start.
func (r Request) IsWholeService() bool {
	hasDatabaseOrTarget := len(r.Flags["db"]) > 0 || len(r.Flags["webhook"]) > 0
	isFleetNode := r.isAnySet("dir") && r.isAnySet("site", "upstream", "collect")
	return hasDatabaseOrTarget || isFleetNode
}

// isAnySet reports whether any of the named flags of `outlog run` is set, on the command line or
// through its environment variable.
func (r Request) isAnySet(names ...string) bool {
	return slices.ContainsFunc(settings.Rows(settings.Run), func(row *settings.Row) bool {
		if !slices.Contains(names, row.Flag) {
			return false
		}
		hasFlag := strings.Join(r.Flags[row.Flag], "") != ""
		return hasFlag || os.Getenv(row.Variable(settings.Run)) != ""
	})
}

// InstalledFile is the configuration of the service that the Linux packages install. Tests change
// it.
var InstalledFile = "/etc/outlog.yaml"

const shortFileName = "outlog.yml"

// localConfigFile returns the configuration file in the working directory, or "".
func localConfigFile() string {
	for _, name := range []string{run.FileName, shortFileName} {
		if _, err := os.Stat(name); !isMissingLocally(err) {
			return name
		}
	}
	return ""
}

// isMissingLocally reports whether an error of os.Stat means that the working directory has no such
// file. A working directory that this user may not enter counts as empty. That happens after `sudo
// -u` in root's home directory.
func isMissingLocally(err error) bool {
	if err == nil {
		return false
	}
	return errors.Is(err, fs.ErrNotExist) || !locate.IsVisible(".")
}
