// Package standalone is the outlog binary. It adds `outlog run` and its commands, the example shop, the chaos tests and
// the benchmarks to the commands of package cli. Only main.go imports it, so a user's program contains none of those.
//
// flags.go adds a flag for each row of the settings table, and settings.go loads the settings that a command line
// refers to. Each other file has one command. The scripts in testdata show each command of the binary in use.
package standalone

import (
	"context"
	"io"
	"os"
	"reflect"
	"slices"

	"outlog/internal/cli"
	"outlog/internal/deliver/command"
	"outlog/internal/run/child"
	"outlog/internal/run/installation"
	"outlog/internal/run/process"
	"outlog/internal/service"
)

// commands has the types of the commands that package cli lacks, or has only in part. Their order is there,
// and so is their help, unless a tag here replaces it.
type commands struct {
	Init     initCmd
	Check    checkCmd
	Run      runCmd
	Reload   reloadCmd
	SendTest sendTestCmd `cmd:"" group:"Set up:" help:"Send a test event to a target, or test the alarms. For a Go program, only notify and heartbeat can be tested, and the running program sends the test."`
	Secret   secretCmd
	Config   configCmd

	Doctor  doctorCmd
	Intake  intakeCmd
	Tenants tenantsCmd
	Capture captureCmd
	Trim    trimCmd
	Clear   clearCmd
	Recover recoverCmd `cmd:"" group:"Maintain:" help:"Replace a damaged (corrupt) log. The new log starts from the application's rows, and the signing secrets are kept. An intact log is not changed, and a Go program's log is only checked."`

	Serve   serveCmd
	Demo    demoCmd
	Torture tortureCmd
	Bench   benchCmd

	Completion   completionCmd
	HelpSettings helpSettingsCmd
	TestRequests testRequestsCmd
	TestResponse testResponseCmd
}

// Main runs the command line of the outlog binary, and returns the exit status.
func Main(args []string, stdout, stderr io.Writer) int {
	// outlog also runs itself as the keeper process that supervises an application.
	if len(args) > 0 && args[0] == child.KeeperArg {
		return child.RunKeeper(args[1:])
	}

	process.FilterStandardLog()
	var forChild []os.Signal
	if slices.Contains(args, "--") && args[0] == "run" {
		forChild = child.ForwardedSignals
	}
	ctx, stop := cli.HandleSignals(forChild...)
	defer stop()

	untilExit, stopReaping := context.WithCancel(context.Background())
	defer stopReaping()
	go command.ReapOrphans(untilExit)

	status := Program().Execute(ctx, args, cli.Output{Out: stdout, Err: stderr})
	if ctx.Err() != nil {
		child.ReraiseStopSignal(status)
	}
	return status
}

// Program returns the commands of the outlog binary, without their effects on the process.
func Program() cli.Program { return cli.Program{Standalone: binary{}} }

// binary implements cli.Standalone.
type binary struct{ installation.Sidecar }

func (binary) Commands() reflect.Type      { return reflect.TypeFor[commands]() }
func (binary) Shop() *service.Plugin       { return shop("") }
func (binary) FindDir() string             { return installation.FindDir() }
func (binary) IsUsageError(err error) bool { return isUsageError(err) }
