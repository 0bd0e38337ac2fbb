package standalone

import (
	"cmp"
	"context"
	"errors"
	"os"
	"os/signal"
	"syscall"

	"outlog/internal/admin/serviceclient"
	"outlog/internal/cli"
	runner "outlog/internal/run"
	"outlog/internal/run/child"
	"outlog/internal/run/installation"
	"outlog/internal/run/intake"
	"outlog/internal/run/process"
	"outlog/internal/run/settings"
	"outlog/store"
)

// runCmd runs a node alongside an application in any language.
type runCmd struct {
	Print      bool `xor:"mode" help:"Print each new event with its payload on stdout, as one line of JSON."`
	Once       bool `xor:"mode" help:"Import the committed rows, attempt each due delivery once, print a summary and exit. The exit status is 1 if events are failing, dead or invalid."`
	Supervised bool `help:"Exit with 78 instead of 1 if the settings are invalid or --from is needed, so that a service manager does not try again."`
	runFlags
	queuedLog

	Command []string `arg:"" optional:"" passthrough:"partial" help:"Your application's command, after --. outlog starts it, forwards signals to it, and exits with its status. The application keeps running even if outlog cannot deliver events."`
}

// Validate requires -- before a command, so that a stray word is never run.
func (c *runCmd) Validate() error {
	switch {
	case len(c.Command) > 0 && c.Command[0] != "--":
		problem := "unexpected argument " + c.Command[0]
		advice := cmp.Or(cli.UsageAdvice(problem), "to start your application, put -- before its command")
		return errors.New(problem + "; " + advice)
	case c.Once && c.application() != nil:
		return errors.New("--once takes no command; without it, outlog also exits when the command has ended")
	}
	return nil
}

// application returns the command line after --, or nil.
func (c *runCmd) application() []string {
	if len(c.Command) < 2 {
		return nil
	}
	return c.Command[1:]
}

// loadForStart is loadForRun, but a missing script does not keep the application from starting.
func (c *runCmd) loadForStart() (*runner.Config, error) {
	request := c.request(installation.Start)
	request.HasApplication = c.application() != nil

	config, err := installation.Load(request)
	if err != nil {
		return nil, err
	}
	return config, nil
}

// permanentError marks an error that a restart cannot fix.
type permanentError struct{ error }

func (e permanentError) Unwrap() error { return e.error }

// ExitStatus returns EX_CONFIG of sysexits.h.
func (permanentError) ExitStatus() int { return 78 }

// Run delivers until the first signal, then stops gracefully. `outlog reload` and SIGHUP reload the
// configuration.
func (c *runCmd) Run(ctx context.Context, out cli.Output) error {
	err := c.startWithRestarts(ctx, out)
	needsOperator := len(settings.Errors(err)) > 0 || errors.As(err, new(*intake.FromError))
	if c.Supervised && needsOperator {
		return permanentError{err}
	}
	return err
}

// startWithRestarts starts the service. After each restartError, it reads the settings again
// and starts the service again.
func (c *runCmd) startWithRestarts(ctx context.Context, out cli.Output) error {
	// Catch SIGHUP first, because it would otherwise kill the process during the start.
	reloads := make(chan os.Signal, 1)
	signal.Notify(reloads, syscall.SIGHUP)
	defer signal.Stop(reloads)
	stopReleasingMemory := process.ReleaseIdleMemory()
	defer stopReleasingMemory()

	config, err := c.loadForStart()
	if err != nil {
		return err
	}

	var guard runner.DamageGuard
	for {
		err := c.start(ctx, config, &guard, reloads, out)
		if !errors.As(err, new(restartError)) {
			return err
		}
		if config, err = config.ReadAgain(c.loadForStart); err != nil {
			return err
		}
	}
}

// restartError marks an error after which the service starts again in the same process.
type restartError struct{ error }

// start runs the service until it stops. If the command line has an application, start runs
// both until the application exits.
func (c *runCmd) start(
	ctx context.Context, config *runner.Config, guard *runner.DamageGuard, reloads chan os.Signal, out cli.Output,
) error {
	if args := c.application(); args != nil {
		if err := child.CheckExecutable(args[0]); err != nil {
			return err
		}
	}

	if config.HasStream() {
		process.TuneGCForMemory()
	} else {
		process.TuneGCForSpeed()
	}

	return runAsService(ctx, out, config.Config, func(env serviceEnv) error {
		log := env.logger.With(componentKey, "run")
		reload := func() (*runner.Config, error) {
			next, err := c.loadForRun()
			if err != nil {
				return nil, err
			}
			env.setConfig(next.Config)
			return next, nil
		}
		opts := runner.Options{
			Once:           c.Once,
			Guard:          guard,
			Logger:         env.logger,
			TracerProvider: env.traces,
			Reloads:        reloads,
			Read:           reload,
			OnRepeatedStop: func(do func()) func() { return cli.OnRepeatedStop(ctx, do) },
		}
		if process.IsInteractive(out.Err, config.Config) {
			feed := process.NewFeed(env.logger)
			defer feed.Flush()
			opts.Observe = feed.Add
		}

		// serve runs the service once. With an application, it is called again after each failure.
		serve := func(ctx context.Context, config *runner.Config) error {
			env.currentConfig.Store(config.Config)
			opts.From = config.From
			err := c.openAndRun(ctx, config, opts, env, out)
			if errors.As(err, new(cli.ExitError)) {
				return err
			}
			if opts.Application != nil && errors.Is(err, store.ErrReplaced) {
				return err // Do not check for damage: a backup that is half copied would look damaged.
			}
			return guard.HandleExit(ctx, config, log, err)
		}

		if c.application() == nil {
			return markRestart(serve(ctx, config))
		}
		opts.Application = &runner.Application{
			Args:    c.application(),
			Signals: cli.ForwardedSignals(ctx),
			Reloads: reloads,
			Read:    c.loadForStart,
			Serve:   serve,
			Explain: explainWait,
			Log:     log,
		}
		return applicationResult(opts.Application.Run(ctx, config))
	})
}

// markRestart wraps err in a restartError if the service should start again.
func markRestart(err error) error {
	if errors.Is(err, runner.ErrTakeOver) || errors.Is(err, runner.ErrStartAgain) {
		return restartError{err}
	}
	return err
}

// applicationResult makes outlog exit with the application's status, if err has one.
func applicationResult(err error) error {
	if status, ok := errors.AsType[child.ExitError](err); ok {
		return cli.ExitError(status)
	}
	return markRestart(err)
}

// explainWait returns the message for an error that keeps the service from starting while its
// application runs.
func explainWait(c *runner.Config, err error) string {
	err = cli.AdviseIfLocked(err, "the waiting outlog takes over when that process exits")
	return Program().ErrorLine(context.Background(), redactError(c.Config, err))
}

// openAndRun opens the log, runs the service or makes one pass, and closes the log.
func (c *runCmd) openAndRun(
	ctx context.Context, config *runner.Config, opts runner.Options, env serviceEnv, out cli.Output,
) error {
	if err := checkMayRun(ctx, config.Dir); err != nil {
		return err
	}

	r, err := runner.Open(ctx, config, opts)
	if c.Once {
		err = cli.AdviseIfLocked(err,
			"a running service already delivers the events; if it is another `outlog run --once`, try again later")
	}
	if err != nil {
		return err
	}

	if c.Once {
		ok, err := runOnce(ctx, r, config, out)
		if err = errors.Join(err, r.Close()); err != nil {
			return err
		}
		if !ok {
			return cli.ExitError(cli.ExitFailed)
		}
		return nil
	}

	if c.Print {
		err = runAndPrint(ctx, r, config.Dir, env, out)
	} else {
		err = r.Run(ctx, env.ready)
	}
	return errors.Join(err, r.Close())
}

// runAndPrint runs the service, and prints the events that enter the log from now on. Printing is
// not a target: it keeps no cursor, and delivery continues if stdout is closed or slow.
func runAndPrint(ctx context.Context, r *runner.Runner, dir string, env serviceEnv, out cli.Output) error {
	head, err := r.Head(ctx)
	if err != nil {
		return err
	}

	events := &cli.EventsCmd{
		DataDir:  Program().DataDir(dir),
		JSONFlag: cli.JSONFlag{JSON: true},
		After:    &head,
		Payload:  true,
		Follow:   true,
	}
	printCtx, stop := context.WithCancel(ctx)
	defer stop()

	return r.Run(ctx, func(address string) error {
		if err := env.ready(address); err != nil {
			return err
		}
		// Nothing waits for this goroutine, because a full pipe must not block the shutdown.
		go func() {
			err := events.Run(printCtx, out)
			if printCtx.Err() != nil {
				return // The service is stopping.
			}
			if err != nil {
				env.logger.Warn("events are no longer printed", componentKey, "run", "error", err)
			}
		}()
		return nil
	})
}

// checkMayRun returns an error if the log belongs to a program that `outlog run` must not
// replace.
func checkMayRun(ctx context.Context, dir string) error {
	db, err := installation.Log(dir).OpenAnyVersion(ctx)
	if err != nil {
		return nil // Opening the node reports this error more precisely.
	}
	defer db.Close()

	if serviceclient.IsRunning(db.Path()) {
		return nil // Opening the node reports which process owns the directory.
	}
	prog, err := cli.ProgramOf(ctx, db)
	if err != nil {
		return err
	}
	return prog.CheckUsableByRun(dir)
}
