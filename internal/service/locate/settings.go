// Package locate finds what a command line refers to: a log (log.go), and the settings of the
// service that it belongs to (settings.go).
package locate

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
	"outlog/internal/service/run"
	"outlog/internal/service/settings"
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
}

// precedence lists the possible sources of settings. Find uses the first source that applies to the
// command's purpose and exists.
var precedence = []struct {
	purposes Purpose
	find     func(Request) (settings.Input, bool)
}{
	{Start | Check | Examine | Operate, Request.namedFile},
	{Start | Check, Request.fileHere},
	{Check, Request.flagsWithATarget},
	{Examine, Request.flagsOfRun},
	{Check | Examine | Operate, Request.serviceOfTheLog},
	{Start | Check, Request.flagsAlone},
	{Check, Request.installedFile},
}

// Find returns where the settings of `outlog run` come from for a command line.
func Find(r Request) (in settings.Input, found bool) {
	for _, source := range precedence {
		if source.purposes&r.Purpose == 0 {
			continue
		}
		if in, found = source.find(r); found {
			return in, true
		}
	}
	return settings.Input{}, false
}

// ErrNoSettings is returned if no source has settings.
var ErrNoSettings = fmt.Errorf("there is no %s in this directory; name the file with --file, or the application's database with --db", run.FileName)

// Load reads the settings that Find finds. If some are invalid, it returns both the settings and an error.
func Load(r Request) (*run.Config, error) {
	in, found := Find(r)
	if !found {
		return nil, ErrNoSettings
	}

	c, err := run.Load(in)
	if c == nil && errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w; --file names the configuration, which is %s by default", err, run.FileName)
	}
	if err != nil {
		return c, err
	}

	isImplicitChoice := r.File == "" && in.Started == nil
	if r.Purpose&(Start|Check) != 0 && isImplicitChoice {
		c.Warnings = append(c.Warnings, filesPassedOver(in.File)...)
	}
	return c, err
}

// ignoredFileWarnings warns of a configuration file in the working directory that is not being
// read. usedFile is the file that is read instead, or "".
func filesPassedOver(read string) []string {
	if here := fileHere(); read == "" && here != "" {
		return []string{fmt.Sprintf("%s is not read, because the flags describe the service; add --file %[1]s to combine both", here)}
	}
	if read == run.FileName && exists(shortFileName) {
		return []string{"outlog.yml is not read, because outlog.yaml exists; remove one of them"}
	}
	return nil
}

func (r Request) namedFile() (settings.Input, bool) { return r.input(r.File), r.File != "" }

// fromLocalFile uses the configuration file in the working directory, unless the flags alone
// describe a service.
func (r Request) fileHere() (settings.Input, bool) {
	file := fileHere()
	return r.input(file), file != "" && !r.IsWholeService()
}

// fromFlagsWithTarget uses the flags if they name both a database and a webhook. --db alone is not
// enough, because it may just select an existing service.
func (r Request) flagsWithATarget() (settings.Input, bool) {
	return r.input(""), r.has("db") && r.has("webhook")
}

// fromRunFlags uses the flags if any of them exists only for `outlog run`, and not for `outlog
// serve`. It adds the local configuration file if a start would read that too.
func (r Request) flagsOfRun() (settings.Input, bool) {
	in, found := r.fileHere()
	if !found {
		in = r.input("")
	}
	return in, r.has("db", "webhook", "collect")
}

func (r Request) flagsAlone() (settings.Input, bool) {
	return r.input(""), r.IsWholeService() || r.has("db", "dir")
}

func (r Request) installedFile() (settings.Input, bool) {
	_, err := os.Stat(InstalledFile)
	return r.input(InstalledFile), !errors.Is(err, fs.ErrNotExist)
}

// fromLogsService finds the log that the command line refers to, and uses the settings of that
// log's service.
func (r Request) serviceOfTheLog() (settings.Input, bool) {
	named := r.NamedDir()
	if db := r.Flags["db"]; named == "" && len(db) > 0 {
		named = db[0]
	}

	in, found := settingsOf(Log(cmp.Or(named, FindDir())), named != "")
	in.Flags = r.flagsWithDataDir()
	return in, found
}

// settingsOfLog finds the settings that belong to a log. isExplicit says that the user has named
// the log.
//
// For a running service, the record of its start wins. Otherwise a configuration file that uses the
// log's directory wins, and the record is the last resort.
func settingsOf(log Log, named bool) (settings.Input, bool) {
	dir := log.Options().Dir
	if dir == "" {
		return settings.Input{}, false
	}

	started, recorded := run.Started(dir)
	if recorded && serviceclient.Running(log.Database()) {
		return started, true
	}

	here := fileHere()
	for _, file := range []string{here, InstalledFile} {
		if run.Describes(file, dir) {
			return settings.Input{File: file}, true
		}
	}
	isBeforeFirstStart := here != "" && !named && !IsLog(dir)
	if isBeforeFirstStart {
		return settings.Input{File: here}, true
	}

	// A directory that was moved or copied has no valid record.
	if file := run.FileNextTo(dir); !recorded && file != "" {
		return settings.Input{File: file}, true
	}
	return started, recorded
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
	if dir := r.NamedDir(); dir != "" {
		flags["dir"] = []string{cmp.Or(Log(dir).Options().Dir, dir)}
	}
	return flags
}

// NamedDir returns --dir or its variable, or "".
func (r Request) NamedDir() string {
	return cmp.Or(strings.Join(r.Flags["dir"], ""), os.Getenv(dirVariable))
}

// IsWholeService reports whether the command line describes a whole service. A file that happens to
// be in the working directory must not add targets to such a start.
func (r Request) IsWholeService() bool {
	hasDatabaseOrTarget := len(r.Flags["db"]) > 0 || len(r.Flags["webhook"]) > 0
	isFleetNode := r.has("dir") && r.has("site", "upstream", "collect")
	return hasDatabaseOrTarget || isFleetNode
}

// isAnySet reports whether any of the named flags of `outlog run` is set, on the command line or
// through its environment variable.
func (r Request) has(names ...string) bool {
	return slices.ContainsFunc(settings.Rows(settings.Run), func(row *settings.Row) bool {
		if !slices.Contains(names, row.Flag) {
			return false
		}
		hasFlag := strings.Join(r.Flags[row.Flag], "") != ""
		return hasFlag || os.Getenv(row.Variable(settings.Run)) != ""
	})
}

// InstalledFile is the configuration of the service that the Linux packages install. Tests change it.
var InstalledFile = "/etc/outlog.yaml"

const shortFileName = "outlog.yml"

// fileHere returns the configuration file in the working directory, or "".
func fileHere() string {
	for _, name := range []string{run.FileName, shortFileName} {
		if _, err := os.Stat(name); !notHere(err) {
			return name
		}
	}
	return ""
}

// isMissingLocally reports whether an error of os.Stat means that the working directory has no such
// file. A working directory that this user may not enter counts as empty. That happens after `sudo
// -u` in root's home directory.
func notHere(err error) bool {
	if err == nil {
		return false
	}
	return errors.Is(err, fs.ErrNotExist) || !exists(".")
}
