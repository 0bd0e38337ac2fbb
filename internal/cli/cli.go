package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

// Exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2

	// Of status --check.
	exitWarning  = 1
	exitCritical = 2
	exitUnknown  = 3
)

// exitError ends a command with a status of its own when its output has said why.
type exitError int

func (e exitError) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// commands is the grammar of the command line, in the order of --help.
type commands struct {
	Run        runCmd        `cmd:"" group:"Deliver events:" help:"Deliver the events of an application in any language: from its SQLite file to webhooks, commands and workers."`
	Init       initCmd       `cmd:"" group:"Deliver events:" help:"Print the migration that makes the outbox table, for the migration tool of the application."`
	Check      checkCmd      `cmd:"" group:"Deliver events:" help:"Check outlog.yaml: what run would begin with, and what is in its way."`
	SendTest   sendTestCmd   `cmd:"" group:"Deliver events:" help:"Send a test event to a target of outlog.yaml."`
	Secret     secretCmd     `cmd:"" group:"Deliver events:" help:"Print the secret that signs a webhook."`
	Serve      serveCmd      `cmd:"" group:"Deliver events:" help:"Run the example order service."`
	Status     statusCmd     `cmd:"" group:"Inspect:" help:"Show how far relay and consumers lag behind the log, and what is wrong."`
	Doctor     doctorCmd     `cmd:"" group:"Inspect:" help:"Examine settings, directory, disk and progress, and say what to do."`
	Explain    explainCmd    `cmd:"" group:"Inspect:" help:"Show the whole life of one event: commit, publication, every consumer, its cause and its consequences."`
	Events     eventsCmd     `cmd:"" group:"Inspect:" help:"Show events of the log."`
	History    historyCmd    `cmd:"" group:"Inspect:" help:"Show what people and processes did: starts, stops, kills, pauses, redrives."`
	Verify     verifyCmd     `cmd:"" group:"Inspect:" help:"Check that log, stream, consumers and orders agree."`
	Config     configCmd     `cmd:"" group:"Inspect:" help:"Print the settings that serve would run with, and where each comes from, as JSON."`
	Sites      sitesCmd      `cmd:"" group:"Inspect:" help:"Show the sites that headquarters takes events from."`
	Dead       deadCmd       `cmd:"" group:"Act:" help:"List, show, redrive and discard dead letters."`
	Consumers  consumersCmd  `cmd:"" group:"Act:" help:"List, pause, resume, reset and remove consumers."`
	Intake     intakeCmd     `cmd:"" group:"Act:" help:"List, redrive and discard rows of an application that cannot be events."`
	Trim       trimCmd       `cmd:"" group:"Act:" help:"Remove the rows that outlog run has taken from an application's outbox table."`
	Backup     backupCmd     `cmd:"" group:"Act:" help:"Copy the database beside a running node, and check the copy."`
	Prune      pruneCmd      `cmd:"" group:"Act:" help:"Remove old events that no consumer needs, after writing them to --archive."`
	Reconcile  reconcileCmd  `cmd:"" group:"Act:" help:"Repair differences between stream and log, or show the plan."`
	Identity   identityCmd   `cmd:"" group:"Act:" help:"Say which stream on a NATS server a copied database publishes to."`
	Demo       demoCmd       `cmd:"" group:"Test and measure:" help:"Place orders, kill the service several times, and check that every promise is kept."`
	Torture    tortureCmd    `cmd:"" group:"Test and measure:" help:"Break the service in many ways for a while, and check that every promise is kept."`
	Bench      benchCmd      `cmd:"" group:"Test and measure:" help:"Measure throughput and latency beside SQLite and JetStream without outlog."`
	Schema     schemaCmd     `cmd:"" group:"Other:" help:"Compare versions of an event type's JSON Schema."`
	Man        manCmd        `cmd:"" group:"Other:" help:"Write the manual pages into a directory."`
	Completion completionCmd `cmd:"" group:"Other:" help:"Print a script that makes a shell complete command lines."`
	Version    versionCmd    `cmd:"" group:"Other:" help:"Show the version of this program and of its parts."`
}

// output is where a command writes: documents to Out, messages to Err.
type output struct {
	Out, Err io.Writer
}

// errReported ends a command with status 1 when its output has said why.
var errReported = errors.New("failed")

// Main runs the command line and returns the exit status.
func Main(args []string, stdout, stderr io.Writer) int {
	dropEmptyVariables()
	ctx, stop := untilSignal()
	defer stop()
	return run(ctx, args, output{stdout, stderr})
}

func run(ctx context.Context, args []string, out output) (status int) {
	// --help prints, then exits in the middle of parsing.
	type exited int
	defer func() {
		if p := recover(); p != nil {
			code, ok := p.(exited)
			if !ok {
				panic(p)
			}
			status = int(code)
		}
	}()
	exit := func(code int) { panic(exited(code)) }
	if os.Getenv("COMP_LINE") != "" {
		completeLine(ctx, newParser(ctx, &commands{}, out, exit))
	}
	args = usualWords(args)
	parser := newParser(ctx, commandsFor(args), out, exit)
	command, err := parser.Parse(args)
	if err != nil {
		return usage(parser, err, len(args) == 0, out)
	}
	noteOtherLogs(command, out.Err)
	err = command.Run()
	if status, ok := errors.AsType[exitError](err); ok {
		return int(status)
	}
	switch {
	case err == nil:
		return exitOK
	case errors.Is(err, errReported):
		return exitFailed
	default:
		if line := errorLine(ctx, err); line != "" {
			fmt.Fprintf(out.Err, "outlog: %s\n", inDir(line, dirOf(command)))
		}
		return exitFailed
	}
}

// commandsFor returns the part of commands that a command line needs: a parser of all takes a
// third of a short command's time. Serve is always in it, for keepSettings.
func commandsFor(args []string) any {
	if len(args) == 0 || strings.HasPrefix(args[0], "-") {
		return &commands{}
	}
	all, word := reflect.TypeFor[commands](), strings.ReplaceAll(args[0], "-", "")
	named, ok := all.FieldByNameFunc(func(name string) bool { return strings.ToLower(name) == word })
	if !ok {
		return &commands{}
	}
	fields := slices.DeleteFunc(slices.Collect(all.Fields()), func(f reflect.StructField) bool { return f.Name != named.Name && f.Name != "Serve" })
	return reflect.New(reflect.StructOf(fields)).Interface()
}

// newParser makes a parser of commands, or of a part of them; --help calls exit.
func newParser(ctx context.Context, grammar any, out output, exit func(int)) *kong.Kong {
	parser, err := kong.New(grammar,
		kong.Name("outlog"),
		kong.Description("A transactional outbox in one process: SQLite holds the truth, NATS JetStream carries it, consumers apply it once."),
		kong.Writers(out.Out, out.Err),
		kong.Exit(exit),
		kong.DefaultEnvars("OUTLOG"),
		kong.Vars{"dir": findDir()},
		durations,
		kong.ConfigureHelp(kong.HelpOptions{Compact: true}),
		kong.BindTo(ctx, (*context.Context)(nil)),
		kong.Bind(out),
	)
	if err != nil {
		panic(err) // the grammar is wrong
	}
	addExamples(parser.Model)
	keepSettings(parser.Model)
	serveOwnLog(parser.Model)
	return parser
}

// usualWords accepts two common forms: --version, and help followed by a command.
func usualWords(args []string) []string {
	switch {
	case len(args) == 1 && args[0] == "--version":
		return []string{"version"}
	case len(args) > 0 && args[0] == "help":
		return append(slices.Clone(args[1:]), "--help")
	}
	return args
}

// usage prints how the command is used, and what was wrong. Only a bare `outlog`
// gets the list of commands.
func usage(parser *kong.Kong, err error, bare bool, out output) int {
	parser.Stdout = out.Err
	if wrong, ok := errors.AsType[*kong.ParseError](err); ok {
		if bare {
			_ = wrong.Context.PrintUsage(true)
		} else {
			_ = kong.DefaultShortHelpPrinter(kong.HelpOptions{}, wrong.Context)
		}
	}
	fmt.Fprintf(out.Err, "\noutlog: %v\n", err)
	return exitUsage
}
