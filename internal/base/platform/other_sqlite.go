package platform

import (
	"runtime/debug"
	"slices"
	"strings"
)

// Two SQLite libraries in one process can release each other's locks, because closing any
// descriptor of a file releases all of the process's POSIX locks on it. Drivers that are built on
// modernc.org/sqlite/lib share outlog's library, and are safe.

// otherSQLiteModules lists the modules that contain their own SQLite. If needsCgo is set, a build
// without cgo does not include that library.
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

// OtherSQLites returns the modules that link a second SQLite library into a program. info may be
// nil.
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
