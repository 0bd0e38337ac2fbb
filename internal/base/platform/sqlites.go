package platform

import (
	"runtime/debug"
	"slices"
	"strings"
)

// Two SQLite libraries in one process know nothing of each other's locks: on POSIX
// systems, closing any handle of a file drops all locks of the process on it. What
// is built on modernc.org/sqlite/lib is the same library as ours.

// otherSQLiteModules are modules with a SQLite of their own; needsCgo says that
// without cgo nothing of it is there.
var otherSQLiteModules = []struct {
	module   string
	needsCgo bool
}{
	{"github.com/mattn/go-sqlite3", true},
	{"github.com/mutecomm/go-sqlcipher", true},
	{"github.com/tailscale/sqlite", true},
	{"crawshaw.io/sqlite", true},
	{"github.com/ncruces/go-sqlite3", false},
}

// OtherSQLites names the SQLite libraries that a program contains beside ours.
// nil: nothing is known of it.
func OtherSQLites(info *debug.BuildInfo) (modules []string) {
	if info == nil {
		return nil
	}
	hasCgo := !slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "0"})
	for _, dep := range info.Deps {
		for _, other := range otherSQLiteModules {
			matches := dep.Path == other.module || strings.HasPrefix(dep.Path, other.module+"/")
			if matches && (hasCgo || !other.needsCgo) {
				modules = append(modules, dep.Path)
			}
		}
	}
	return modules
}
