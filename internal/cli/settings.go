package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
)

// This file decides which settings a command sees.

// installedConfig is the configuration of the service that the Linux packages install.
var installedConfig = "/etc/outlog.yaml"

var errNoConfiguration = fmt.Errorf("there is no %s in this directory; name the file with --file, or the application's database with --db", runner.FileName)

// fileHere returns the configuration file in the working directory, or "".
func fileHere() string {
	for _, name := range []string{runner.FileName, "outlog.yml"} {
		if _, err := os.Stat(name); !notHere(err) {
			return name
		}
	}
	return ""
}

// has reports whether a flag of run, or its variable, is set.
func (f *settingFlags) has(names ...string) bool {
	return slices.ContainsFunc(settings.Rows(settings.Run), func(r *settings.Row) bool {
		return slices.Contains(names, r.Flag) && strings.Join(f.given[r.Flag], "")+os.Getenv(r.Variable(settings.Run)) != ""
	})
}

// isWholeService reports whether the command line describes a whole service. A file that happens to
// be in the working directory must not add targets to such a start.
func (f *settingFlags) isWholeService() bool {
	return len(f.given["db"])+len(f.given["webhook"]) > 0 || (f.has("dir") && f.has("site", "upstream", "collect"))
}

// read returns the settings with which run starts in this directory.
func (f *runFlags) read() (*runner.Config, error) {
	c, err := f.load()
	if err != nil {
		return nil, err
	}
	return c, nil
}

// load is like read, but may return the valid settings together with an error.
func (f *runFlags) load() (*runner.Config, error) {
	file := f.File
	if file == "" && !f.isWholeService() {
		if file = fileHere(); file == "" && !f.has("db", "dir") {
			return nil, errNoConfiguration
		}
	}
	c, err := loadRun(settings.Input{File: file, Flags: f.given})
	if err != nil {
		return c, err
	}
	if here := fileHere(); file == "" && here != "" {
		c.Warnings = append(c.Warnings, fmt.Sprintf("%s is not read, because the flags describe the service; add --file %[1]s to combine both", here))
	} else if _, err := os.Stat("outlog.yml"); f.File == "" && file == runner.FileName && err == nil {
		c.Warnings = append(c.Warnings, "outlog.yml is not read, because outlog.yaml exists; remove one of them")
	}
	return c, nil
}

// readService returns the settings for check, send-test and secret. If the command line and the
// working directory do not describe a whole service, they are those of the service that the other
// commands find. If some are invalid it returns both the settings and an error.
func (f *runFlags) readService() (*runner.Config, error) {
	db := f.given["db"]
	if f.File != "" || (f.has("db") && (len(db) == 0 || f.has("webhook"))) || (!f.isWholeService() && fileHere() != "") {
		return f.load()
	}
	flags, dir := maps.Clone(f.given), cmp.Or(strings.Join(f.given["dir"], ""), os.Getenv("OUTLOG_DIR"))
	if dir == "" && len(db) > 0 {
		dir = db[0]
	} else if dir != "" {
		flags["dir"] = []string{cmp.Or(dataDir{dir}.options().Dir, dir)}
	}
	if in, found := findRun(dir); found {
		in.Flags = flags
		return loadRun(in)
	}
	c, err := f.load()
	if _, missing := os.Stat(installedConfig); errors.Is(err, errNoConfiguration) && !errors.Is(missing, fs.ErrNotExist) {
		return loadRun(settings.Input{File: installedConfig, Flags: f.given})
	}
	return c, err
}

// readFor is readService for a command that uses only some keys, and those below them. It accepts
// other keys whose variables or files only the service can read.
func (f *runFlags) readFor(keys ...string) (*runner.Config, error) {
	c, err := f.readService()
	if c == nil {
		return nil, err
	}
	keys = append(keys, "dir", "database")
	var errs []error
	for _, e := range settings.Errors(err) {
		if !e.Unavailable || slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(e.Key+".", key+".") }) {
			errs = append(errs, e)
		}
	}
	return c, errors.Join(errs...)
}

// loadRun is run.Load, with advice if the file is missing.
func loadRun(in settings.Input) (*runner.Config, error) {
	c, err := runner.Load(in)
	if c == nil && errors.Is(err, fs.ErrNotExist) {
		err = fmt.Errorf("%w; --file names the configuration, which is %s by default", err, runner.FileName)
	}
	return c, err
}

// loadServe returns the settings of serve. They are usable for inspection even with an error.
func loadServe(flags map[string][]string) (*settings.Config, error) {
	c, err := settings.Load(settings.Input{Service: settings.Serve, Flags: flags})
	return c, errors.Join(web.CheckListen(c.Access.Addr, c.Access.Token), err, c.Check())
}

// findRun returns the source of the settings of the `outlog run` that a data directory belongs to.
// If dir is "", it is the directory that commands use by default.
func findRun(dir string) (in settings.Input, found bool) {
	named, here := dir != "", fileHere()
	data := dataDir{cmp.Or(dir, findDir())}
	if dir = data.options().Dir; dir == "" {
		return in, false
	}
	started, recorded := runner.Started(dir)
	if _, running, _ := platform.OwnerOf(data.database()); recorded && running {
		return started, true
	}
	for _, file := range []string{here, installedConfig} {
		if runner.Describes(file, dir) {
			return settings.Input{File: file}, true
		}
	}
	if here != "" && !named && !isLog(dir) { // before the first start
		return settings.Input{File: here}, true
	}
	if file := runner.FileNextTo(dir); !recorded && file != "" { // the folder was moved or copied
		return settings.Input{File: file}, true
	}
	return started, recorded
}

// find returns the settings of the service that the command line refers to. If some are invalid
// it returns both the settings and an error.
func (f *anyServiceFlags) find() (*settings.Config, error) {
	in, isRun := settings.Input{File: f.File}, f.File != "" || f.has("db", "webhook", "collect")
	flags, dir := maps.Clone(f.given), cmp.Or(strings.Join(f.given["dir"], ""), os.Getenv("OUTLOG_DIR"))
	if !isRun {
		in, isRun = findRun(dir)
	}
	if !isRun {
		if found := findDir(); dir == "" && found != usualDir {
			flags["dir"] = []string{found}
		}
		return loadServe(flags)
	}
	if dir != "" {
		flags["dir"] = []string{cmp.Or(dataDir{dir}.options().Dir, dir)}
	}
	in.Flags = flags
	c, err := loadRun(in)
	if c == nil {
		return nil, err
	}
	return c.Config, err
}

// inherited reports whether a command's flag takes its default from the service's setting.
func inherited(flag string) bool {
	return flag == "token" || flag == "table" || strings.HasPrefix(flag, "nats-") || strings.HasPrefix(flag, "archive")
}

// applyServiceSettings gives a command that works on a data directory the settings of the
// `outlog run` that the directory belongs to. It fills the flags that were not given, and lets
// the command's Run method take a *run.Config, which is nil for the directory of another program.
//
// Invalid settings are skipped. An operator must be able to inspect a service whose file has a
// mistake, or whose secrets are not in the operator's environment.
func applyServiceSettings(line *kong.Context) error {
	command := line.Selected()
	if !worksOnDir(command) {
		return nil
	}
	dir, file := findFlag(command, "dir"), findFlag(command, "file").Target.String()
	var named string
	flags := map[string][]string{}
	if isGiven(line, dir) {
		named = dir.Target.String()
		flags["dir"] = []string{cmp.Or(dataDir{named}.options().Dir, named)}
	}
	load := sync.OnceValues(func() (*runner.Config, error) {
		in, found := settings.Input{File: file}, file != ""
		if !found {
			in, found = findRun(named)
		}
		if !found {
			return nil, nil
		}
		in.Flags = flags
		c, err := loadRun(in)
		if file == "" || (c != nil && c.Dir != "") {
			err = nil
		}
		return c, err
	})
	if file != "" {
		c, err := load()
		if err != nil {
			return err
		}
		dir.Target.SetString(cmp.Or(named, c.Dir))
	}
	for _, r := range settings.Rows(settings.Run) {
		f := findFlag(command, r.Flag)
		if f == nil || !inherited(r.Flag) || isGiven(line, f) {
			continue
		}
		if c, _ := load(); c != nil && c.Given(r.Key) {
			if value := reflect.ValueOf(r.Field(c.Config)).Elem(); value.Interface() != settings.Hidden {
				f.Target.Set(value)
			}
		}
	}
	return line.BindToProvider(load)
}
