package store

import (
	"runtime/debug"
	"strings"

	"modernc.org/sqlite"

	"outlog/internal/base/platform"
)

// This makes SQLite use fdatasync in the whole process. It is as durable as fsync, but does not
// flush the file's timestamps, and with them the file system's journal, at every commit.
var _, _ = sqlite.Fdatasync(true)

// warnOfFragileLocks warns if SQLite would lose its file locks as soon as any other code in this
// process closes the database file.
func (o Options) warnOfFragileLocks() {
	if err := platform.CheckOFDLocks(); err != nil {
		o.Logger.Warn("SQLite loses its locks when any part of this program closes the database file; "+
			"open the file only through SQLite, and do not use SQLite before package store is initialised",
			"file", o.Path, "error", err)
	}
}

// warnOfOtherSQLites warns if the program contains a second SQLite library. That is not an error,
// because the library may never open this file. For example, GORM's driver always links one.
func (o Options) warnOfOtherSQLites(info *debug.BuildInfo) {
	if others := platform.OtherSQLites(info); len(others) > 0 {
		o.Logger.Warn("this program contains a second SQLite library; "+
			"if it opens this file as well, the file will be damaged",
			"library", strings.Join(others, ", "), "file", o.Path)
	}
}
