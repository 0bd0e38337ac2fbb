package store

import (
	"runtime/debug"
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

// warnOfOtherSQLites warns of a second SQLite library in the program. It cannot refuse: a library that is linked
// need not open this file, and gorm's driver links one that it may never use.
func (o Options) warnOfOtherSQLites(info *debug.BuildInfo) {
	if others := platform.OtherSQLites(info); len(others) > 0 {
		o.Logger.Warn("this program contains a second SQLite library; if it opens this file as well, the file will be damaged",
			"library", strings.Join(others, ", "), "file", o.Path)
	}
}
