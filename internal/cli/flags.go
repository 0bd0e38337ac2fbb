package cli

import (
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	"outlog/internal/cli/locate"
)

func FindFlag(command *kong.Node, name string) *kong.Flag {
	if i := slices.IndexFunc(command.Flags, func(f *kong.Flag) bool { return f.Name == name }); i >= 0 {
		return command.Flags[i]
	}
	return nil
}

// WorksOnDir reports whether a command embeds DataDir.
func WorksOnDir(command *kong.Node) bool {
	_, ok := command.Target.Addr().Interface().(interface{ Log() locate.Log })
	return ok
}

// IsFlagSet reports whether the command line or the environment sets a flag.
func IsFlagSet(parsed *kong.Context, f *kong.Flag) bool {
	return slices.ContainsFunc(parsed.Path, func(p *kong.Path) bool { return p.Flag == f }) ||
		slices.ContainsFunc(f.Envs, func(name string) bool { return os.Getenv(name) != "" })
}

// unsetEmptyEnvVars treats an empty environment variable as unset.
func unsetEmptyEnvVars() {
	for _, e := range os.Environ() {
		if name, value, _ := strings.Cut(e, "="); value == "" && strings.HasPrefix(name, "OUTLOG_") {
			_ = os.Unsetenv(name)
		}
	}
}

// IsInheritedFlag reports whether a command's flag takes its default from the service's setting.
func IsInheritedFlag(flag string) bool {
	return flag == "token" || flag == "table" || strings.HasPrefix(flag, "nats-") || strings.HasPrefix(flag, "archive")
}

// restrictEnvVars removes the environment variable from every flag that is not a setting, except
// --json. A variable that was meant for something else must not change what a command shows.
func restrictEnvVars(app *kong.Application) {
	for _, leaf := range app.Leaves(false) {
		for _, f := range leaf.Flags {
			// The setting `table` has a variable of another name.
			isSetting := f.Name == "dir" || f.Name == "site" || (IsInheritedFlag(f.Name) && f.Name != "table")
			if !isSetting && f.Name != "json" {
				f.Envs = nil
				f.Tag.Envs = nil
			}
		}
	}
}
