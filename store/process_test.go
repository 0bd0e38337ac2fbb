package store

import (
	"bytes"
	"log/slog"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

// TestSecondSQLiteIsNamed: by the modules of the program; one that is C code is
// not in a program without cgo.
func TestSecondSQLiteIsNamed(t *testing.T) {
	program := func(cgo string, modules ...string) *debug.BuildInfo {
		info := &debug.BuildInfo{Settings: []debug.BuildSetting{{Key: "CGO_ENABLED", Value: cgo}}}
		for _, m := range append(modules, "modernc.org/sqlite", "gorm.io/driver/sqlite") {
			info.Deps = append(info.Deps, &debug.Module{Path: m})
		}
		return info
	}
	for _, c := range []struct {
		program *debug.BuildInfo
		want    []string
	}{
		{nil, nil},
		{program("1"), nil},
		{program("1", "github.com/mattn/go-sqlite3"), []string{"github.com/mattn/go-sqlite3"}},
		{program("0", "github.com/mattn/go-sqlite3"), nil},
		{program("0", "github.com/ncruces/go-sqlite3"), []string{"github.com/ncruces/go-sqlite3"}},
		{program("1", "github.com/mutecomm/go-sqlcipher/v4", "github.com/ncruces/go-sqlite3"),
			[]string{"github.com/mutecomm/go-sqlcipher/v4", "github.com/ncruces/go-sqlite3"}},
		{program("1", "github.com/mattn/go-sqlite3-tools"), nil},
	} {
		require.Equal(t, c.want, platform.OtherSQLites(c.program))
		var said bytes.Buffer
		Options{Path: "app.db", Logger: slog.New(slog.NewTextHandler(&said, nil))}.warnOfOtherSQLites(c.program)
		require.Equal(t, len(c.want) > 0, said.Len() > 0)
		for _, module := range c.want {
			require.Contains(t, said.String(), "level=WARN")
			require.Contains(t, said.String(), module)
		}
	}
}
