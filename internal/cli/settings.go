package cli

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/alecthomas/kong"

	"outlog/internal/base/web"
	"outlog/internal/cli/locate"
	runner "outlog/internal/run"
	"outlog/internal/run/settings"
)

// This file loads the settings for a command line. Package locate decides which ones apply.

// request returns the command line for package locate.
func (f *runFlags) request(purpose locate.Purpose) locate.Request {
	return locate.Request{Purpose: purpose, File: f.File, Flags: f.values}
}

// loadForRun returns the settings with which `outlog run` starts in the working directory.
func (f *runFlags) loadForRun() (*runner.Config, error) {
	c, err := locate.Load(f.request(locate.Start))
	if err != nil {
		return nil, err
	}
	return c, nil
}

// loadForCheck returns the settings for check, send-test and secret. If some are invalid it returns
// both the settings and an error.
func (f *runFlags) loadForCheck() (*runner.Config, error) {
	return locate.Load(f.request(locate.Check))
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

// request returns the command line for package locate.
func (f *anyServiceFlags) request() locate.Request {
	return locate.Request{Purpose: locate.Examine, File: f.File, Flags: f.values}
}

// loadSettings returns the settings of the service that the command line refers to. If some are invalid
// it returns both the settings and an error.
func (f *anyServiceFlags) loadSettings() (*settings.Config, error) {
	request := f.request()
	c, err := locate.Load(request)
	if errors.Is(err, locate.ErrNoSettings) {
		// There is no `outlog run` here, so fall back to the settings of `outlog serve`.
		flags := maps.Clone(f.values)
		if found := locate.FindDir(); request.ExplicitDir() == "" && found != locate.FallbackDir {
			flags["dir"] = []string{found}
		}
		return loadServe(flags)
	}

	if c == nil {
		return nil, err
	}
	return c.Config, err
}

// isInheritedFlag reports whether a command's flag takes its default from the service's setting.
func isInheritedFlag(flag string) bool {
	return flag == "token" || flag == "table" || strings.HasPrefix(flag, "nats-") || strings.HasPrefix(flag, "archive")
}

// applyServiceSettings gives a command that works on a data directory the settings of the
// `outlog run` that the directory belongs to. It fills the flags that were not given, and lets
// the command's Run method take a *run.Config, which is nil for the directory of another program.
//
// Invalid settings are skipped. An operator must be able to inspect a service whose file has a
// mistake, or whose secrets are not in the operator's environment.
func applyServiceSettings(ctx context.Context, parsed *kong.Context) error {
	command := parsed.Selected()
	if !worksOnDir(command) {
		return nil
	}

	command.Target.Addr().Interface().(interface{ setCarrier(Program) }).setCarrier(carrierOf(ctx))

	// --dir and --file select the service.
	dir := findFlag(command, "dir")
	file := findFlag(command, "file").Target.String()
	var explicitDir string
	request := locate.Request{Purpose: locate.Operate, File: file}
	if isFlagSet(parsed, dir) {
		explicitDir = dir.Target.String()
		request.Flags = map[string][]string{"dir": {explicitDir}}
	}

	// The settings are loaded only if needed. An error counts only if the user gave --file, and the
	// data directory cannot be found from that file.
	load := sync.OnceValues(func() (*runner.Config, error) {
		c, err := locate.Load(request)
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
		dir.Target.SetString(cmp.Or(explicitDir, c.Dir))
	}

	inheritFlags(parsed, load)
	flushService(ctx, parsed, load)
	return parsed.BindToProvider(load)
}

// inheritFlags fills flags such as --token from the service's settings, unless the user has
// given them.
func inheritFlags(parsed *kong.Context, load func() (*runner.Config, error)) {
	for _, row := range settings.Rows(settings.Run) {
		flag := findFlag(parsed.Selected(), row.Flag)
		if flag == nil || !isInheritedFlag(row.Flag) || isFlagSet(parsed, flag) {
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
