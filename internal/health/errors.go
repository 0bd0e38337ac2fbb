package health

import (
	"errors"
	"io/fs"
	"syscall"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/platform"
	"outlog/internal/base/sqlcode"
	"outlog/store"
)

// These texts say what to do about an error of the database. Commands also append them to their
// error messages.
const (
	AdviceFull = "free space outside the data directory, or remove old events with `outlog prune`, " +
		"which works until its reserve is used up: docs/reference/retention.md, A full disk"
	AdviceDamaged = "run `outlog recover`, which checks the file again and says how to continue: " +
		"docs/reference/recovery.md, A corrupt log"
	AdviceReplaced = "find the file and put it back before you start anything on this directory; " +
		"if it is gone for good, see docs/reference/troubleshooting.md, The database file is gone"
	AdviceReadOnly = "the data directory cannot be written; commands that only read still work"
)

// These texts mention commands that depend on the operating system.
var (
	AdviceOwner = platform.ByShell(
		"`ls -la` of the directory shows who owns its files: "+
			"run outlog as that user, or change the owner with `chown -R`",
		"`icacls` of the directory shows who may use its files: "+
			"run outlog as such a user, or grant access with `icacls /grant`")
	AdviceBusy = OpenFilesTool + " lists the programs that have the database file open: " +
		"end the one that is in a transaction"
	AdviceDisk = "try again; if it persists, check the service's log, and " + systemLogTool + " for disk errors"

	// OpenFilesTool is the tool that shows which programs have a file open.
	OpenFilesTool = platform.BySystem("`fuser`", "`lsof`", "`resmon`, under Associated Handles,")
	systemLogTool = platform.BySystem("`dmesg`", "`log show --last 1h`", "`eventvwr`")
)

// ClassifyError returns the kind of a database error, and what to do about it. The kind is nil if
// the error does not come from the database.
func ClassifyError(err error) (kind *Kind, advice string) {
	_, isBeforeMigration := errors.AsType[platform.MigrationSpaceError](err)
	switch {
	case isBeforeMigration:
		return DiskFull, "free space outside the data directory, or remove old events with the previous version's `outlog prune`"
	case errors.Is(err, store.ErrReplaced):
		return LogReplaced, AdviceReplaced
	case store.IsFull(err):
		return DiskFull, AdviceFull
	case sqlcode.IsDamaged(err):
		return LogDamaged, AdviceDamaged
	case errors.Is(err, store.ErrReadOnlyFS), errors.Is(err, syscall.EROFS):
		return LogReadOnly, AdviceReadOnly
	case IsAccessDenied(err):
		return LogReadOnly, AdviceOwner
	case errors.Is(err, store.ErrLocked), sqlcode.Of(err)&0xff == sqlite3.SQLITE_BUSY:
		return LogLocked, AdviceBusy
	case store.IsUnavailable(err):
		return WritesFail, AdviceDisk
	}
	return nil, ""
}

// IsAccessDenied reports whether err means that the operating system denies this user access. That
// includes read-only errors, because SQLite must write files next to a database even to read it.
func IsAccessDenied(err error) bool {
	isReadOnly := sqlcode.Of(err)&0xff == sqlite3.SQLITE_READONLY || errors.Is(err, store.ErrReadOnlyFS)
	return errors.Is(err, fs.ErrPermission) || sqlcode.IsCantOpen(err) || isReadOnly
}
