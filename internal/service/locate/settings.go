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

// Purpose is what a command needs the settings for. It is a set.
type Purpose int

// The purposes.
const (
	Start   Purpose = 1 << iota // run
	Check                       // check, send-test and secret
	Examine                     // config and doctor, which also know the order service
	Operate                     // the commands that work on a log
)

// Request is a command line, as far as it decides which settings are meant.
type Request struct {
	Purpose Purpose
	File    string              // --file
	Flags   map[string][]string // the flags of the settings table that were given
}

// precedence has the sources of settings. The first that serves the purpose and is found wins.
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
	if r.Purpose&(Start|Check) != 0 && r.File == "" && in.Started == nil {
		c.Warnings = append(c.Warnings, filesPassedOver(in.File)...)
	}
	return c, err
}

// filesPassedOver warns of a configuration in the working directory that is not the one being read.
func filesPassedOver(read string) []string {
	if here := fileHere(); read == "" && here != "" {
		return []string{fmt.Sprintf("%s is not read, because the flags describe the service; add --file %[1]s to combine both", here)}
	}
	if _, err := os.Stat(shortFileName); read == run.FileName && err == nil {
		return []string{"outlog.yml is not read, because outlog.yaml exists; remove one of them"}
	}
	return nil
}

func (r Request) namedFile() (settings.Input, bool) { return r.input(r.File), r.File != "" }

func (r Request) fileHere() (settings.Input, bool) {
	file := fileHere()
	return r.input(file), file != "" && !r.IsWholeService()
}

// flagsWithATarget leaves out a lone --db or its variable, which only says whose service is meant.
func (r Request) flagsWithATarget() (settings.Input, bool) {
	return r.input(""), r.has("db") && r.has("webhook")
}

// flagsOfRun finds flags that the order service does not have, with the file that a start would add.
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

// serviceOfTheLog finds the `outlog run` that the command line's log belongs to.
func (r Request) serviceOfTheLog() (settings.Input, bool) {
	named := r.NamedDir()
	if db := r.Flags["db"]; named == "" && len(db) > 0 {
		named = db[0]
	}
	in, found := settingsOf(Log(cmp.Or(named, FindDir())), named != "")
	in.Flags = r.flagsWithDataDir()
	return in, found
}

// settingsOf returns the source of the settings for a log. named says that the user has chosen it.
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
	if here != "" && !named && !IsLog(dir) { // before the first start
		return settings.Input{File: here}, true
	}
	if file := run.FileNextTo(dir); !recorded && file != "" { // the folder was moved or copied
		return settings.Input{File: file}, true
	}
	return started, recorded
}

// input combines a file, or "", with the flags.
func (r Request) input(file string) settings.Input {
	if r.Purpose&(Examine|Operate) != 0 {
		return settings.Input{File: file, Flags: r.flagsWithDataDir()}
	}
	return settings.Input{File: file, Flags: r.Flags}
}

// flagsWithDataDir returns the flags with the data directory as --dir, which may have named a database file.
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
	return len(r.Flags["db"])+len(r.Flags["webhook"]) > 0 || (r.has("dir") && r.has("site", "upstream", "collect"))
}

// has reports whether one of some flags of run, or its variable, is set.
func (r Request) has(names ...string) bool {
	return slices.ContainsFunc(settings.Rows(settings.Run), func(row *settings.Row) bool {
		return slices.Contains(names, row.Flag) && strings.Join(r.Flags[row.Flag], "")+os.Getenv(row.Variable(settings.Run)) != ""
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

// notHere reports whether err says that the working directory has no such file. A directory that
// this user may not enter has none, as after `sudo -u` in root's home.
func notHere(err error) bool {
	_, closed := os.Stat(".")
	return errors.Is(err, fs.ErrNotExist) || (err != nil && closed != nil)
}
