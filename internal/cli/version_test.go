package cli

import (
	"os"
	"runtime/debug"
	"strings"
	"testing"

	"outlog/internal/base/platform"

	"github.com/stretchr/testify/require"
)

// TestVersionOfEachBuild: the version is this module's, however it came into the
// program, and that of the source where a build has none.
func TestVersionOfEachBuild(t *testing.T) {
	ours := func(version string, replaced *debug.Module) *debug.Module {
		return &debug.Module{Path: platform.Module, Version: version, Replace: replaced}
	}
	main := debug.Module{Path: "example.com/shop", Version: "v9.9.9"}
	revision := []debug.BuildSetting{{Key: "vcs.revision", Value: "abc"}}
	for name, c := range map[string]struct {
		info debug.BuildInfo
		want versions
	}{
		"go build":                    {debug.BuildInfo{Main: *ours("(devel)", nil), Settings: revision}, versions{Version: release, Revision: "abc"}},
		"go install of a tag":         {debug.BuildInfo{Main: *ours("v1.2.3", nil)}, versions{Version: "v1.2.3"}},
		"a dependency":                {debug.BuildInfo{Main: main, Deps: []*debug.Module{ours("v1.2.3", nil)}, Settings: revision}, versions{Version: "v1.2.3"}},
		"replaced by a directory":     {debug.BuildInfo{Main: main, Deps: []*debug.Module{ours("v0.0.0-00010101000000-000000000000", &debug.Module{Path: "../outlog"})}}, versions{Version: release}},
		"replaced by another version": {debug.BuildInfo{Main: main, Deps: []*debug.Module{ours("v0.0.0-00010101000000-000000000000", &debug.Module{Path: "example.com/outlog", Version: "v1.3.0"})}}, versions{Version: "v1.3.0"}},
		"a clone without tags":        {debug.BuildInfo{Main: *ours("v0.0.0-20261224191024-3d11ee99dbf0", nil), Settings: revision}, versions{Version: release, Revision: "abc"}},
		"a dependency without tags":   {debug.BuildInfo{Main: main, Deps: []*debug.Module{ours("v0.0.0-20261224191024-3d11ee99dbf0", nil)}, Settings: revision}, versions{Version: release, Revision: "3d11ee99dbf0"}},
		"a tool of the module itself": {debug.BuildInfo{Main: *ours("v0.0.0-00010101000000-000000000000", nil)}, versions{Version: release}},
	} {
		got := versions{Version: release}
		got.applyBuildInfo(&c.info)
		require.Equal(t, c.want, got, name)
	}
}

func TestChangelogHasThisVersion(t *testing.T) {
	page, err := os.ReadFile("../../CHANGELOG.md")
	require.NoError(t, err)
	require.Contains(t, string(page), "## "+release[1:strings.LastIndex(release, ".")]+"\n", "the heading of its steps")
}
