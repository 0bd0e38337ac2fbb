package store

import (
	"bytes"
	"log/slog"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
)

func TestSecondSQLiteInTheProgramIsReported(t *testing.T) {
	const (
		withCgo, withoutCgo = "1", "0"

		cDriver      = "github.com/mattn/go-sqlite3"
		cipherDriver = "github.com/mutecomm/go-sqlcipher/v4"
		goDriver     = "github.com/ncruces/go-sqlite3"
	)
	program := func(cgo string, modules ...string) *debug.BuildInfo {
		info := &debug.BuildInfo{Settings: []debug.BuildSetting{{Key: "CGO_ENABLED", Value: cgo}}}
		for _, m := range append(modules, "modernc.org/sqlite", "gorm.io/driver/sqlite") {
			info.Deps = append(info.Deps, &debug.Module{Path: m})
		}
		return info
	}

	for name, tc := range map[string]struct {
		program *debug.BuildInfo
		want    []string
	}{
		"no build information": {},
		"no other driver":      {program: program(withCgo)},
		"C driver":             {program: program(withCgo, cDriver), want: []string{cDriver}},
		"C driver without cgo": {program: program(withoutCgo, cDriver)},
		"Go driver":            {program: program(withoutCgo, goDriver), want: []string{goDriver}},
		"two drivers":          {program: program(withCgo, cipherDriver, goDriver), want: []string{cipherDriver, goDriver}},
		"similar module name":  {program: program(withCgo, cDriver+"-tools")},
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			opts := Options{Path: "app.db", Logger: slog.New(slog.NewTextHandler(&log, nil))}

			opts.warnOfOtherSQLites(tc.program)

			require.Equal(t, tc.want, platform.OtherSQLites(tc.program))
			if len(tc.want) == 0 {
				require.Empty(t, log.String())
			}
			for _, module := range tc.want {
				require.Contains(t, log.String(), "level=WARN")
				require.Contains(t, log.String(), module)
			}
		})
	}
}
