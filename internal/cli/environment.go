package cli

import (
	"os"
	"strings"

	"github.com/alecthomas/kong"
)

// The settings of serve have matching environment variables, such as OUTLOG_DIR,
// which all commands honour: docs/configuration.md. A flag that says what a single
// command shows or does has none: a variable meant for something else would
// silently change the answer.

// jsonName is the flag whose environment variable changes the format of all output.
const jsonName = "json"

// keepSettings removes the environment variable from every flag that is not a
// setting of serve.
func keepSettings(app *kong.Application) {
	settings := map[string]bool{jsonName: true}
	leaves := app.Leaves(false)
	for _, leaf := range leaves {
		if leaf.Name == "serve" {
			for _, f := range leaf.Flags {
				settings[f.Name] = true
			}
		}
	}
	for _, leaf := range leaves {
		for _, f := range leaf.Flags {
			if !settings[f.Name] {
				f.Envs, f.Tag.Envs = nil, nil
			}
		}
	}
}

// serveOwnLog makes serve create its own log, even where the other commands would find
// the log of `outlog run`.
func serveOwnLog(app *kong.Application) {
	for _, leaf := range app.Leaves(false) {
		for _, f := range leaf.Flags {
			if leaf.Name == "serve" && f.Name == "dir" {
				f.Help = strings.Replace(f.Help, f.Default, usualDir, 1)
				f.Default = usualDir
			}
		}
	}
}

// dropEmptyVariables treats an empty environment variable as unset.
func dropEmptyVariables() {
	for _, e := range os.Environ() {
		if name, value, _ := strings.Cut(e, "="); value == "" && strings.HasPrefix(name, "OUTLOG_") {
			_ = os.Unsetenv(name)
		}
	}
}
