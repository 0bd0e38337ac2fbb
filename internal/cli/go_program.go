package cli

import (
	"context"
	"fmt"

	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
)

// This file keeps the commands of `outlog run` from giving wrong answers about a user's Go program.

// findGoProgram returns the log that a command line refers to, if that belongs to a user's Go program and
// nothing describes an `outlog run` instead. ownFlags are those of locate.Request.UnconfiguredLog.
func findGoProgram(ctx context.Context, request locate.Request, ownFlags ...string) (log locate.Log, found bool) {
	log, ok := request.UnconfiguredLog(ownFlags...)
	return log, ok && belongsToGoProgram(ctx, log)
}

// belongsToGoProgram reports whether a log is known to be that of a user's program. If the log cannot be read,
// the command itself reports that.
func belongsToGoProgram(ctx context.Context, log locate.Log) bool {
	if !platform.Exists(log.Database()) {
		return isCarried(ctx) // The program has not started yet.
	}

	db, err := log.OpenAnyVersion(ctx)
	if err != nil {
		return false
	}
	defer db.Close()

	prog, err := programOf(ctx, db)
	if err != nil {
		return false
	}
	return prog.IsUsersProgram(ctx, db)
}

// goProgramError refuses a command that applies only to `outlog run`. explanation continues the sentence.
func goProgramError(log locate.Log, explanation string) error {
	return fmt.Errorf("the log in %s belongs to a Go program, and not to `outlog run`; %s", log, explanation)
}
