package run

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"time"

	"outlog/internal/base/web"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run/child"
	"outlog/internal/run/intake"
	"outlog/internal/run/settings"
	"outlog/node"
)

// Application runs the command of `outlog run -- COMMAND` as a child process, alongside the
// service. The child must not depend on outlog's health, so only invalid settings and a lost
// replica prevent its start. If the service fails, Application keeps restarting it until the child exits; see
// waiting.go.
type Application struct {
	Args    []string
	Signals <-chan os.Signal // These signals are forwarded to the child.
	Reloads <-chan os.Signal // A reload request ends the delay before the next start of the service.

	// Read returns the current configuration.
	Read func() (*Config, error)
	// Serve opens a Runner with this Application, runs it and closes it.
	Serve func(context.Context, *Config) error
	// Explain formats an error for the operator.
	Explain func(*Config, error) string
	Log     *slog.Logger

	untilStopSignal context.Context
	untilChildExit  context.Context
	untilStop       context.Context // It ends with the first of these two.
	markChildExited func()          // It cancels untilChildExit, and then untilStop.
	childErr        error           // valid once untilChildExit is done

	// Only the goroutine in Run uses the remaining fields.
	config *Config
	marks  *intake.Marks // nil until the child starts
	// disarmAbort protects the current start of the service from being aborted; see serveOnce. It
	// returns false if the abort has already been triggered.
	disarmAbort  func() bool
	port         *web.Port
	childAddress string // The address that the child received in OUTLOG_URL.
	// generatedToken is what the child receives in OUTLOG_TOKEN, so each start of the service must accept
	// it. It is empty if a token is configured.
	generatedToken string
	waitState
}

// Run runs the service, and the user's application as a child process. It restarts a failed service
// for as long as the child lives, and returns when the child has exited or cannot start. If ctx
// ends before the child has started, the child never starts.
//
// Run returns the child's error. If there is none, and the service was down at the end, it returns
// why the service was down.
func (a *Application) Run(ctx context.Context, config *Config) error {
	// The application would create a new database, or write into one that is about to be replaced.
	if err := backups.CheckNotRestoring(node.DatabasePath(config.Dir)); err != nil {
		return err
	}

	a.config = config
	if access := config.access(""); access.IsGenerated() {
		a.generatedToken = access.Token
	}
	a.untilStopSignal = ctx
	untilStop, markStop := context.WithCancel(ctx)
	untilChildExit, markExit := context.WithCancel(context.Background())
	a.untilStop, a.untilChildExit = untilStop, untilChildExit
	a.markChildExited = func() {
		markExit()
		markStop()
	}
	defer a.markChildExited()

	a.setFallbackReason(betweenRunsReason)
	a.port = web.NewPort(http.HandlerFunc(a.serveFallback), a.Log)
	defer a.port.Close()
	defer a.stopWaiting()

	// The child starts once the service is ready. If the service fails first, waitToRetry starts
	// it.
	err := a.serveOnce()
	if !a.hasChildStarted() && shouldSkipChild(ctx, err) {
		return err
	}

	for a.untilChildExit.Err() == nil {
		a.waitToRetry(err)
		if a.untilChildExit.Err() != nil {
			break
		}
		// An aborted start must not hide the reason why the service was down.
		if nextErr := a.serveAgain(); !errors.Is(nextErr, context.Canceled) {
			err = nextErr
		}
	}

	if err != nil {
		// The cause is not wrapped, because some causes would make the caller start again.
		err = errors.New("the application has ended while outlog could not run: " + a.Explain(a.config, err))
	}
	return cmp.Or(a.childErr, err)
}

// shouldSkipChild reports whether to return without starting the child process: outlog was stopped,
// its configuration is invalid, another machine has taken over, or it is about to start again.
func shouldSkipChild(ctx context.Context, err error) bool {
	isStopped := ctx.Err() != nil
	hasInvalidSettings := len(settings.Errors(err)) > 0
	willStartAgain := errors.Is(err, ErrTakeOver) || errors.Is(err, ErrStartAgain)
	return isStopped || hasInvalidSettings || willStartAgain || errors.Is(err, node.ErrReplicaTaken)
}

// serveAgain restarts the service with the current configuration, and returns when it has stopped.
func (a *Application) serveAgain() error {
	config, err := a.config.ReadAgain(a.Read)
	if err != nil {
		return err
	}

	// Forget the old data directory, or the new one would look like a backup that has replaced it.
	if config.Dir != a.config.Dir {
		a.restore = restoreWatch{}
	}
	a.config = config
	return a.serveOnce()
}

// serveOnce starts the service, and returns when the service has stopped.
//
// It also arranges to abort a startup that is still in progress when outlog should exit. Once the
// service is ready, onServiceReady calls disarmAbort, so that a later stop is graceful.
func (a *Application) serveOnce() error {
	ctx, abort := context.WithCancel(context.WithoutCancel(a.untilStopSignal))
	defer abort()

	if a.hasChildStarted() {
		// After the child has exited, the service gets drain_timeout to become ready and deliver
		// its events.
		timeout := a.config.DrainTimeout
		a.disarmAbort = context.AfterFunc(a.untilChildExit, func() { time.AfterFunc(a.timeForStep(timeout), abort) })
	} else {
		a.disarmAbort = context.AfterFunc(a.untilStopSignal, abort)
	}
	defer a.disarmAbort()

	a.attemptStartedAt = time.Now()
	return a.Serve(ctx, a.config)
}

// onServiceReady ends the waiting state, and starts the child if it is not running yet. The Runner
// calls it once the service accepts events.
func (a *Application) onServiceReady() {
	a.stopWaiting()
	a.setFallbackReason(betweenRunsReason)
	a.attemptStartedAt = time.Time{}
	a.restore = restoreWatch{}
	a.restore.poll(a.config.Dir, time.Now()) // Remember the directory, to notice if it is replaced.

	isAborted := !a.disarmAbort()
	if a.hasChildStarted() {
		// The marks say which rows existed before the child started, and this log has now used
		// them. Keep only their time. A log that later replaces this one then needs --from, as
		// after a restart.
		a.marks = &intake.Marks{At: a.marks.At}
	} else if !isAborted {
		a.startChild(&intake.Marks{At: time.Now()})
	}
}

// onStopSignal implements kind.Env.OnStopSignal.
func (a *Application) onStopSignal(do func()) (cancel func() bool) {
	return context.AfterFunc(a.untilStopSignal, do)
}

// hasCrashed reports whether the child has failed without a signal to stop.
func (a *Application) hasCrashed() bool {
	return a.untilChildExit.Err() != nil && a.childErr != nil && a.untilStopSignal.Err() == nil
}

// timeForStep returns the time limit of a step that follows the child's exit. After a crash it is short, because the
// host starts the application again only once outlog has exited.
func (a *Application) timeForStep(drainTimeout time.Duration) time.Duration {
	if a.hasCrashed() {
		return min(drainTimeout, child.CrashTimeout)
	}
	return drainTimeout
}

func (a *Application) hasChildStarted() bool { return a.marks != nil }

// startChild starts the child in the background, unless a stop signal has arrived. marks says which
// rows existed before the child could write any.
func (a *Application) startChild(marks *intake.Marks) {
	a.marks = marks
	a.childAddress = a.address()
	command := child.Command{
		Args:          a.Args,
		Env:           []string{"OUTLOG_URL=http://" + a.childAddress},
		GracePeriod:   a.config.DrainTimeout,
		LimitStopTime: a.config.IsSet("drain_timeout"),
	}
	if a.generatedToken != "" {
		command.Env = append(command.Env, "OUTLOG_TOKEN="+a.generatedToken)
	}

	// Drop earlier signals, because the new child would not have installed its handlers yet.
	for len(a.Signals) > 0 {
		<-a.Signals
	}
	if a.untilStopSignal.Err() != nil {
		a.childErr = context.Canceled
		a.markChildExited()
		return
	}

	go func() {
		defer a.markChildExited()
		a.childErr = command.Run(a.Signals)

		status, hasExitStatus := errors.AsType[child.ExitError](a.childErr)
		killedDuringStop := status == child.Killed && command.LimitStopTime && a.untilStopSignal.Err() != nil
		if killedDuringStop {
			a.Log.Warn("the application was killed during its stop",
				"advice", "raise or remove drain_timeout if it needs more time")
		} else if hasExitStatus || a.childErr == nil {
			a.Log.Info("the application has ended", "status", int(status))
		}
	}()
}
