package cli

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/broker"
	"outlog/internal/base/platform"
	"outlog/internal/cli/terminal"
)

type versionCmd struct {
	JSONFlag
}

// versions is the output of version.
type versions struct {
	Version    string `json:"version"` // The Git tag of the build, or else the constant release.
	Revision   string `json:"revision,omitempty"`
	Go         string `json:"go"`
	SQLite     string `json:"sqlite"`
	NATSServer string `json:"nats_server"`
}

// Run prints the versions.
func (c *versionCmd) Run(out Output) error {
	v := ReadVersions()
	if c.JSON {
		return terminal.WriteJSON(out.Out, v)
	}

	t := terminal.NewTable(out.Out)
	fmt.Fprintf(t, "outlog\t%s\n", v.Version)
	if v.Revision != "" {
		fmt.Fprintf(t, "revision\t%s\n", v.Revision)
	}
	fmt.Fprintf(t, "go\t%s\n", v.Go)
	fmt.Fprintf(t, "sqlite\t%s\n", v.SQLite)
	fmt.Fprintf(t, "nats-server\t%s\n", v.NATSServer)
	return t.Flush()
}

func ReadVersions() versions {
	v := versions{
		Version:    release,
		Go:         runtime.Version(),
		SQLite:     sqlite3.SQLITE_VERSION,
		NATSServer: broker.ServerVersion,
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		v.applyBuildInfo(info)
	}
	return v
}

// release is the version of this source. Raise it with the first change after a release, and
// list its steps in CHANGELOG.md.
const release = "v0.16.0"

// applyBuildInfo sets the version and the revision from Go's build information. outlog may be
// the main module or a dependency. If it was replaced by a directory, it has no version.
func (v *versions) applyBuildInfo(info *debug.BuildInfo) {
	outlogModule := &info.Main
	for _, m := range info.Deps {
		if m.Path == platform.Module {
			outlogModule = m
		}
	}
	if outlogModule.Replace != nil {
		outlogModule = outlogModule.Replace
	}

	// Without a tag, Go assigns a pseudo-version of the form v0.0.0-TIME-REVISION.
	timeAndRevision, isPseudoVersion := strings.CutPrefix(outlogModule.Version, "v0.0.0-")
	if strings.HasPrefix(outlogModule.Version, "v") && !isPseudoVersion {
		v.Version = outlogModule.Version
	}
	_, revision, _ := strings.Cut(timeAndRevision, "-")
	hasRevision := strings.Trim(revision, "0") != ""
	if isPseudoVersion && hasRevision {
		v.Revision = revision
	}

	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && info.Main.Path == platform.Module {
			v.Revision = s.Value
		}
	}
}
