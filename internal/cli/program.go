package cli

import (
	"context"
	"io"

	"github.com/alecthomas/kong"

	"outlog/internal/host"
)

// Program is a user's program that carries the commands. Its values replace the variables OUTLOG_DIR and
// OUTLOG_TOKEN, so only a flag overrides them. Each may be empty.
type Program struct {
	Dir, Token string

	// Rehearse starts the program on a copy of a database, for `check`. It is nil if the program runs its node itself.
	Rehearse func(ctx context.Context, database string) (host.Rehearsal, error)
}

type programKey struct{}

// Main runs the command line and returns the exit status.
func (p Program) Main(args []string, stdout, stderr io.Writer) int {
	return p.run(nil /* extras */, args, output{stdout, stderr})
}

// carrierOf returns the zero value in outlog's own binary.
func carrierOf(ctx context.Context) Program {
	program, _ := ctx.Value(programKey{}).(Program)
	return program
}

// hintDir returns the directory that advice must name with --dir, or "" if the program supplies it.
func (p Program) hintDir(dir string) string {
	if dir == p.Dir {
		return ""
	}
	return dir
}

// resolveFlag gives kong the value of a flag that the command line lacks.
func (p Program) resolveFlag(_ *kong.Context, _ *kong.Path, flag *kong.Flag) (any, error) {
	if value := map[string]string{"dir": p.Dir, "token": p.Token}[flag.Name]; value != "" {
		return value, nil
	}
	return nil, nil
}
