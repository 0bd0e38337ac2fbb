package standalone

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"outlog/internal/base/human"
	"outlog/internal/base/web"
	"outlog/internal/cli"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/sidecar"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
	"outlog/internal/run/settings"
)

// This file loads the settings for a command line. Package installation decides which ones apply.

// request returns the command line for package installation.
func (f *runFlags) request(purpose installation.Purpose) installation.Request {
	return installation.Request{Purpose: purpose, File: f.File, Flags: f.values}
}

// loadForRun returns the settings with which `outlog run` starts in the working directory.
func (f *runFlags) loadForRun() (*runner.Config, error) {
	c, err := installation.Load(f.request(installation.Start))
	if err != nil {
		return nil, err
	}
	return c, nil
}

// loadForCheck returns the settings for check, send-test and secret. If some are invalid it returns
// both the settings and an error.
func (f *runFlags) loadForCheck() (*runner.Config, error) {
	return installation.Load(f.request(installation.Check))
}

// loadForKeys is like loadForCheck, for a command that needs only the given keys and their
// children. Other keys may refer to variables or files that only the service can read.
func (f *runFlags) loadForKeys(keys ...string) (*runner.Config, error) {
	c, err := f.loadForCheck()
	if c == nil {
		return nil, err
	}
	return c, relevantErrors(err, keys...)
}

// relevantErrors drops the errors about unavailable variables and files, unless they concern
// dir, database, one of the given keys, or a child of those.
func relevantErrors(err error, keys ...string) error {
	keys = append(keys, "dir", "database")
	var errs []error
	for _, e := range settings.Errors(err) {
		isNeeded := slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(e.Key+".", key+".") })
		if isNeeded || !e.Unavailable {
			errs = append(errs, e)
		}
	}
	return errors.Join(errs...)
}

// loadServe returns the settings of serve. They are usable for inspection even with an error.
func loadServe(flags map[string][]string) (*settings.Config, error) {
	c, err := settings.Load(settings.Input{Service: settings.Serve, Flags: flags})
	return c, errors.Join(web.CheckListen(c.Access.Addr, c.Access.Token), err, c.Check())
}

// request returns the command line for package installation.
func (f *anyServiceFlags) request() installation.Request {
	return installation.Request{Purpose: installation.Examine, File: f.File, Flags: f.values}
}

// loadSettings returns the settings of the service that the command line refers to. If some are invalid
// it returns both the settings and an error.
func (f *anyServiceFlags) loadSettings() (*settings.Config, error) {
	request := f.request()
	c, err := installation.Load(request)
	if errors.Is(err, installation.ErrNoSettings) {
		// There is no `outlog run` here, so fall back to the settings of `outlog serve`.
		flags := maps.Clone(f.values)
		if found := installation.FindDir(); request.ExplicitDir() == "" && found != locate.FallbackDir {
			flags["dir"] = []string{found}
		}
		return loadServe(flags)
	}

	if c == nil {
		return nil, err
	}
	return c.Config, err
}

// ApplySettings gives a command that works on a data directory the settings of the
// `outlog run` that the directory belongs to. It fills the flags that were not given, and lets
// the command's Run method take a *run.Config, which is nil for the directory of another program.
//
// Invalid settings are skipped. An operator must be able to inspect a service whose file has a
// mistake, or whose secrets are not in the operator's environment.
func (binary) ApplySettings(parsed *kong.Context, stderr io.Writer) (func() (*sidecar.Settings, error), error) {
	command := parsed.Selected()
	if err := checkDefaultDir(parsed, stderr); err != nil {
		return nil, err
	}

	// --dir and --file select the service.
	dir := cli.FindFlag(command, "dir")
	file := cli.FindFlag(command, "file").Target.String()
	var explicitDir string
	request := installation.Request{Purpose: installation.Operate, File: file}
	if cli.IsFlagSet(parsed, dir) {
		explicitDir = dir.Target.String()
		request.Flags = map[string][]string{"dir": {explicitDir}}
	}

	// The settings are loaded only if needed. An error counts only if the user gave --file, and the
	// data directory cannot be found from that file.
	load := sync.OnceValues(func() (*runner.Config, error) {
		c, err := installation.Load(request)
		if file == "" || (c != nil && c.Dir != "") {
			err = nil
		}
		return c, err
	})

	if file != "" {
		c, err := load()
		if err != nil {
			return nil, err
		}
		dir.Target.SetString(cmp.Or(explicitDir, c.Dir))
	}

	inheritFlags(parsed, load)
	describe := func() (*sidecar.Settings, error) {
		c, err := load()
		return installation.Describe(c), err
	}
	return describe, parsed.BindToProvider(load)
}

// inheritFlags fills flags such as --token from the service's settings, unless the user has
// given them.
func inheritFlags(parsed *kong.Context, load func() (*runner.Config, error)) {
	for _, row := range settings.Rows(settings.Run) {
		flag := cli.FindFlag(parsed.Selected(), row.Flag)
		if flag == nil || !cli.IsInheritedFlag(row.Flag) || cli.IsFlagSet(parsed, flag) {
			continue
		}
		config, _ := load()
		if config == nil || !config.IsSet(row.Key) {
			continue
		}

		value := reflect.ValueOf(row.Field(config.Config)).Elem()
		if value.Interface() != settings.HiddenSecret {
			flag.Target.Set(value)
		}
	}
}

// findGoProgram returns the log that a command line refers to, if that belongs to a user's Go program and
// nothing describes an `outlog run` instead. ownFlags are those of installation.Request.UnconfiguredLog.
func findGoProgram(ctx context.Context, request installation.Request, ownFlags ...string) (log locate.Log, found bool) {
	log, ok := request.UnconfiguredLog(ownFlags...)
	return log, ok && cli.BelongsToGoProgram(ctx, log)
}

// checkDefaultDir checks the automatically chosen data directory, if the user has given neither
// --dir nor --file.
func checkDefaultDir(command *kong.Context, w io.Writer) error {
	dir := cli.FindFlag(command.Selected(), "dir")
	if dir == nil || dir.Default == "" {
		return nil
	}

	file := cli.FindFlag(command.Selected(), "file")
	isExplicit := cli.IsFlagSet(command, dir) || (file != nil && cli.IsFlagSet(command, file))
	if isExplicit {
		return nil
	}
	return checkChosenDir(w, installation.Request{}, dir.Default)
}

// checkChosenDir prints a warning if an automatically chosen data directory may be the wrong
// one. It returns an error if the command must not use the directory.
func checkChosenDir(w io.Writer, request installation.Request, dir string) error {
	warning, err := request.AmbiguityWarning(dir)
	if warning != "" {
		fmt.Fprintln(w, "outlog:", human.Printable(warning))
	}
	return err
}

// isUsageError reports whether a flag or variable of the settings table has a value of the wrong type.
func isUsageError(err error) bool {
	return slices.ContainsFunc(settings.Errors(err), func(e *settings.Error) bool { return e.Usage })
}
