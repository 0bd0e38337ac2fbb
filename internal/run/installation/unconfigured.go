package installation

import (
	"cmp"

	"outlog/internal/base/laststart"
	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
)

// UnconfiguredLog returns the log that a command line refers to, unless a configuration file or the flags
// describe a service. Such a log may be that of a Go program. ownFlags are further flags, besides --webhook,
// with which the command needs no log.
func (r Request) UnconfiguredLog(ownFlags ...string) (log locate.Log, ok bool) {
	if input, _ := Find(r); input.File != "" || r.isAnySet("webhook") || r.isAnySet(ownFlags...) {
		return log, false
	}

	// --db normally names an application's file, which is not opened as a log.
	if db := r.Flags["db"]; len(db) > 0 {
		return Log(db[0]), r.ExplicitDir() == "" && platform.Exists(laststart.Path(db[0]))
	}
	if r.IsWholeService() || r.isAnySet("db") {
		return log, false
	}
	return Log(cmp.Or(r.ExplicitDir(), FindDir())), true
}
