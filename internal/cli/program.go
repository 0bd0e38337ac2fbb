package cli

import (
	"cmp"
	"context"
	"io"
	"os"
	"reflect"

	"github.com/alecthomas/kong"

	"outlog/internal/cli/locate"
	"outlog/internal/cli/sidecar"
	"outlog/internal/host"
	"outlog/internal/service"
)

// Program is a binary that carries the commands: a user's program, or outlog's own.
type Program struct {
	// Dir and Token replace the variables OUTLOG_DIR and OUTLOG_TOKEN, so only a flag overrides them. Each may be empty.
	Dir, Token string

	// Rehearse starts the program on a copy of a database, for `check`. It is nil if the program runs its node itself.
	Rehearse func(ctx context.Context, database string) (host.Rehearsal, error)

	Standalone Standalone // nil in a user's program
}

// Standalone is what only the outlog binary has: `outlog run` with its settings, the example shop and the benchmarks.
// A user's program contains none of that code.
type Standalone interface {
	sidecar.Service

	// Commands returns a struct type. Its fields replace those of the same name in the grammar.
	Commands() reflect.Type
	// Shop returns the example order service.
	Shop() *service.Plugin
	// FindDir searches for the data directory if the user has named none.
	FindDir() string

	// AddSettingFlags adds a flag for each setting, and HideMinorSettings hides most of them again. It returns how many.
	AddSettingFlags(*kong.Application)
	HideMinorSettings(command *kong.Node) int
	// CompleteLine prints the possible completions of the line in COMP_LINE, and exits.
	CompleteLine(context.Context, *kong.Kong)

	// ApplySettings prepares a parsed command that works on a data directory, and returns how to load its settings.
	ApplySettings(parsed *kong.Context, stderr io.Writer) (load func() (*sidecar.Settings, error), err error)
	// IsUsageError reports whether a flag or a variable of a setting has a value of the wrong type.
	IsUsageError(error) bool
}

type programKey struct{}

// Main runs the command line of a user's program, and returns the exit status.
func (p Program) Main(args []string, stdout, stderr io.Writer) int {
	ctx, stop := HandleSignals()
	defer stop()
	return p.Execute(ctx, args, Output{stdout, stderr})
}

// Execute parses and runs a command line, prints any error, and returns the exit status.
func (p Program) Execute(ctx context.Context, args []string, out Output) int {
	unsetEmptyEnvVars()
	return execute(p.bind(ctx), args, out)
}

// Parser returns a parser for all commands of the binary. It must not be asked for --help.
func (p Program) Parser(out Output) *kong.Kong {
	ctx := p.bind(context.Background())
	return newParser(ctx, newGrammar(commandFields(ctx)...), out, nil /* exit */)
}

func (p Program) bind(ctx context.Context) context.Context {
	return context.WithValue(ctx, programKey{}, p)
}

// carrierOf returns the binary that runs a command.
func carrierOf(ctx context.Context) Program {
	program, _ := ctx.Value(programKey{}).(Program)
	return program
}

// isCarried reports whether a user's program carries the commands.
func isCarried(ctx context.Context) bool { return carrierOf(ctx).Standalone == nil }

// shopOf returns the example order service, or nil in a user's program.
func shopOf(ctx context.Context) *service.Plugin {
	if isCarried(ctx) {
		return nil
	}
	return carrierOf(ctx).Standalone.Shop()
}

func (p Program) Log(path string) locate.Log { return locate.Log{Path: path, Sidecar: p.Standalone} }

// DataDir returns the flag --dir with a value, for a command that runs another.
func (p Program) DataDir(dir string) DataDir { return DataDir{Dir: dir, carrier: p} }

// findDir returns the data directory if neither the program nor the user has named one.
func (p Program) findDir() string {
	if p.Standalone == nil {
		return locate.FallbackDir
	}
	return p.Standalone.FindDir()
}

// defaultDir returns the data directory for a command line without --dir.
func (p Program) defaultDir() string {
	if dir := cmp.Or(p.Dir, os.Getenv(locate.DirVariable)); dir != "" {
		return dir
	}
	return p.findDir()
}

// HintDir returns the directory that advice must name with --dir, or "" if that is the default.
func (p Program) HintDir(dir string) string {
	if dir == p.defaultDir() {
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
