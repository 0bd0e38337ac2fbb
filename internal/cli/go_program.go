package cli

import (
	"context"
	"fmt"

	"outlog/internal/base/platform"
	"outlog/internal/cli/locate"
	"outlog/internal/cli/program"
	"outlog/store"
)

// This file keeps the commands of `outlog run` from giving wrong answers about a user's Go program.

// BelongsToGoProgram reports whether a log is known to be that of a user's program. If the log cannot be read,
// the command itself reports that.
func BelongsToGoProgram(ctx context.Context, log locate.Log) bool {
	if !platform.Exists(log.Database()) {
		return isCarried(ctx) // The program has not started yet.
	}

	db, err := log.OpenAnyVersion(ctx)
	if err != nil {
		return false
	}
	defer db.Close()

	prog, err := ProgramOf(ctx, db)
	if err != nil {
		return false
	}
	return prog.IsUsersProgram(ctx, db)
}

// GoProgramError refuses a command that applies only to `outlog run`. explanation continues the sentence.
func GoProgramError(log locate.Log, explanation string) error {
	return fmt.Errorf("the log in %s belongs to a Go program, and not to outlog run; %s", log, explanation)
}

// ProgramOf returns the program that a log belongs to.
func ProgramOf(ctx context.Context, db *store.Engine) (program.Program, error) {
	return program.Detect(ctx, db, shopOf(ctx))
}
