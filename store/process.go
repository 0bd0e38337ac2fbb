package store

import (
	"runtime/debug"
	"slices"
	"strings"

	"modernc.org/sqlite"

	"outlog/internal/base/platform"
)

// SQLite syncs with fdatasync from here on. It is as durable as fsync, without forcing the
// file's timestamps, and with them the file system's journal, to the disk at every commit.
var _, _ = sqlite.Fdatasync(true)

// warnOfLocks warns if SQLite's locks end when the process closes the database file elsewhere.
func (o Options) warnOfLocks() {
	if err := platform.FragileLocks(); err != nil {
		o.Logger.Warn("SQLite's locks end when any part of this program closes the database file; open it through SQLite only, and use no SQLite before package store is initialised",
			"file", o.Path, "error", err)
	}
}

// Two SQLite libraries in one process know nothing of each other's locks: on POSIX
// systems, closing any handle of a file drops all locks of the process on it. What
// is built on modernc.org/sqlite/lib is the same library as ours.

// secondSQLites are modules with a SQLite of their own; needsCgo says that
// without cgo nothing of it is there.
var secondSQLites = []struct {
	module   string
	needsCgo bool
}{
	{"github.com/mattn/go-sqlite3", true},
	{"github.com/mutecomm/go-sqlcipher", true},
	{"github.com/tailscale/sqlite", true},
	{"crawshaw.io/sqlite", true},
	{"github.com/ncruces/go-sqlite3", false},
}

// otherSQLites names the SQLite libraries that a program contains beside ours.
// nil: nothing is known of it.
func otherSQLites(info *debug.BuildInfo) (modules []string) {
	if info == nil {
		return nil
	}
	cgo := !slices.Contains(info.Settings, debug.BuildSetting{Key: "CGO_ENABLED", Value: "0"})
	for _, d := range info.Deps {
		for _, s := range secondSQLites {
			it := d.Path == s.module || strings.HasPrefix(d.Path, s.module+"/")
			if it && (cgo || !s.needsCgo) {
				modules = append(modules, d.Path)
			}
		}
	}
	return modules
}

// warnOfOtherSQLites warns of them. It cannot refuse: a library that is linked
// need not open this file, and gorm's driver links one that it may never use.
func (o Options) warnOfOtherSQLites(info *debug.BuildInfo) {
	if others := otherSQLites(info); len(others) > 0 {
		o.Logger.Warn("this program contains a second SQLite library; if it opens this file as well, the file will be damaged",
			"library", strings.Join(others, ", "), "file", o.Path)
	}
}
