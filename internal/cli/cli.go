package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"syscall"

	"github.com/alecthomas/kong"

	"outlog/internal/service/settings"
)

// Exit statuses.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
	// exitSettings is for run --supervised. It is EX_CONFIG of sysexits.h.
	exitSettings = 78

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
	Init       initCmd       `cmd:"" group:"Start here:" help:"Print the migration that creates the outbox table in your application's database, or the settings to capture its tables."`
	Run        runCmd        `cmd:"" group:"Start here:" help:"Deliver events from your application's SQLite file to webhooks, commands and workers."`
	Check      checkCmd      `cmd:"" group:"Start here:" help:"Validate outlog.yaml and show where each target starts."`
	Status     statusCmd     `cmd:"" group:"Start here:" help:"Show whether events are being delivered, and what is wrong if not."`
	Explain    explainCmd    `cmd:"" group:"Start here:" help:"Show what happened to one event at every target."`
	Doctor     doctorCmd     `cmd:"" group:"Start here:" help:"Check the settings, the disk and the deliveries, and say what to fix."`
	SendTest   sendTestCmd   `cmd:"" group:"Set up:" help:"Send a test event to a target."`
	Secret     secretCmd     `cmd:"" group:"Set up:" help:"Print the secret that signs a webhook."`
	Config     configCmd     `cmd:"" group:"Set up:" help:"Print the settings in force and where each comes from, as JSON."`
	Dead       deadCmd       `cmd:"" group:"Fix deliveries:" help:"List, show, redrive and discard dead letters."`
	Consumers  consumersCmd  `cmd:"" group:"Fix deliveries:" help:"List, pause, resume, reset and remove targets and other consumers."`
	Intake     intakeCmd     `cmd:"" group:"Fix deliveries:" help:"List, redrive and discard invalid rows of the outbox table."`
	Capture    captureCmd    `cmd:"" group:"Fix deliveries:" help:"List captured tables, accept their deletions, and resend their rows."`
	Events     eventsCmd     `cmd:"" group:"Inspect:" help:"List the events in the log."`
	History    historyCmd    `cmd:"" group:"Inspect:" help:"Show what operators and processes did: starts, stops, crashes, pauses and redrives."`
	Verify     verifyCmd     `cmd:"" group:"Inspect:" help:"Check that the log, the stream and the consumers are consistent."`
	Backup     backupCmd     `cmd:"" group:"Maintain:" help:"Copy the log, also while the service runs, and verify the copy."`
	Prune      pruneCmd      `cmd:"" group:"Maintain:" help:"Delete old events that no consumer needs, and optionally archive them."`
	Trim       trimCmd       `cmd:"" group:"Maintain:" help:"Delete delivered rows from the application's outbox table."`
	Sites      sitesCmd      `cmd:"" group:"Fleets and NATS:" help:"Show the sites from which headquarters collects events."`
	Reconcile  reconcileCmd  `cmd:"" group:"Fleets and NATS:" help:"Repair differences between the stream and the log, or show the plan."`
	Identity   identityCmd   `cmd:"" group:"Fleets and NATS:" help:"Choose the NATS stream that a copied database publishes to."`
	Serve      serveCmd      `cmd:"" group:"Example and benchmarks:" help:"Run the example order service."`
	Demo       demoCmd       `cmd:"" group:"Example and benchmarks:" help:"Place orders, kill the service several times, and check that no guarantee is broken."`
	Torture    tortureCmd    `cmd:"" group:"Example and benchmarks:" help:"Inject many kinds of faults into the service, and check that no guarantee is broken."`
	Bench      benchCmd      `cmd:"" group:"Example and benchmarks:" help:"Measure throughput and latency, compared with plain SQLite and JetStream."`
	Schema     schemaCmd     `cmd:"" group:"Other:" help:"Compare versions of an event type's JSON Schema."`
	Man        manCmd        `cmd:"" group:"Other:" help:"Write the manual pages into a directory."`
	Completion completionCmd `cmd:"" group:"Other:" help:"Print a shell script for tab completion."`
	Version    versionCmd    `cmd:"" group:"Other:" help:"Show the version of this program and of its components."`

	TestRequests testRequestsCmd `cmd:"" hidden:"" help:"Print the requests that a target makes for the rows of a test's database. The clients' test helpers run this."`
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
	parser := newParser(ctx, out, exit)
	if os.Getenv("COMP_LINE") != "" {
		completeLine(ctx, parser)
	}
	args = usualWords(args)
	command, err := parser.Parse(args)
	switch {
	case errors.Is(err, syscall.EPIPE): // the reader of --help has seen enough
		return exitFailed
	case err != nil && isPluginCall(args):
		return pluginFailed(out.Out, errorLine(ctx, err))
	case err != nil:
		return usage(parser, err, len(args) == 0, out)
	}
	if name := command.Command(); name == "run" || name == "serve" {
		q := &logQueue{out: out.Err}
		defer q.flush()
		out.Err = q
		command.Bind(out)
	}
	noteOtherLogs(command, out.Err)
	if err = applyServiceSettings(command); err == nil {
		err = command.Run()
	}
	if status, ok := errors.AsType[exitError](err); ok {
		return int(status)
	}
	switch {
	case err == nil:
		return exitOK
	case isPluginCall(args):
		return pluginFailed(out.Out, errorLine(ctx, err))
	case errors.Is(err, errReported):
		return exitFailed
	case isUsage(err):
		parser.Stdout = out.Err
		_ = kong.DefaultShortHelpPrinter(kong.HelpOptions{}, command)
		fmt.Fprintf(out.Err, "\noutlog: %s\n", errorLine(ctx, err))
		return exitUsage
	default:
		if line := errorLine(ctx, err); line != "" {
			fmt.Fprintf(out.Err, "outlog: %s\n", inDir(line, dirOf(command)))
		}
		if errors.As(err, new(needsPerson)) {
			return exitSettings
		}
		return exitFailed
	}
}

// isUsage reports whether a flag or variable of the settings table has a value of the wrong type.
func isUsage(err error) bool {
	return slices.ContainsFunc(settings.Errors(err), func(e *settings.Error) bool { return e.Usage })
}

// newParser returns the parser of the command line; --help calls exit.
func newParser(ctx context.Context, out output, exit func(int)) *kong.Kong {
	parser, err := kong.New(&commands{},
		kong.Name("outlog"),
		kong.Description("A transactional outbox for SQLite. Your application commits an event together with its data, and outlog delivers it."),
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
	limitVariables(parser.Model)
	addSettingFlags(parser.Model)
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
	fmt.Fprintf(out.Err, "\noutlog: %s\n", usageLine(err.Error()))
	return exitUsage
}
