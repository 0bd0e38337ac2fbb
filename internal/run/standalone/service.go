package standalone

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync/atomic"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/cli"
	"outlog/internal/cli/terminal"
	"outlog/internal/run/process"
	"outlog/internal/run/settings"
	"outlog/node"
)

// readyDocument is the one line that run and serve print when they are ready.
type readyDocument struct {
	Event string `json:"event"`
	HTTP  string `json:"http"` // host:port
	Dir   string `json:"dir"`
}

const readyEvent = "ready"

// serviceEnv is the logging, tracing and readiness reporting that run and serve share.
type serviceEnv struct {
	logger *slog.Logger
	traces trace.TracerProvider
	ready  func(address string) error
	// currentConfig is the configuration whose variables the logger masks.
	currentConfig *atomic.Pointer[settings.Config]
}

// setConfig logs the warnings of a newly loaded configuration, and masks its variables in all
// later log lines.
func (env serviceEnv) setConfig(c *settings.Config) {
	env.currentConfig.Store(c)
	for _, warning := range c.Warnings {
		env.logger.Warn("a setting may not do what you expect", componentKey, string(c.Service()), "detail", warning)
	}
}

// runAsService sets up logging and tracing, and calls run. A signal that arrives before the service
// is ready, for example during --standby, is a normal stop.
func runAsService(ctx context.Context, out cli.Output, config *settings.Config, run func(serviceEnv) error) error {
	env := serviceEnv{currentConfig: new(atomic.Pointer[settings.Config])}
	env.ready = func(address string) error {
		if err := terminal.WriteJSON(out.Out, readyDocument{readyEvent, address, config.Dir}); err != nil {
			return fmt.Errorf("print the ready line on stdout: %w", err)
		}
		if process.IsInteractive(out.Err, config) {
			env.logger.Info("console: " + consoleLink(config, address))
		}
		return nil
	}

	env.logger = process.NewLogger(out.Err, config, func(text string) string {
		return config.Redact(env.currentConfig.Load().Redact(text))
	})
	if q, ok := out.Err.(*process.LogQueue); ok {
		q.OnDrop(func(lines int) {
			env.logger.Warn("log lines were dropped, because stderr was not read",
				componentKey, string(config.Service()), "lines", lines)
		})
	}
	env.setConfig(config)

	traces, stopTracing, err := process.StartTracing(ctx, env.logger.With(componentKey, "tracing"),
		cli.ReadVersions().Version, config.DrainTimeout)
	if err != nil {
		return err
	}
	defer stopTracing()
	env.traces = traces

	err = run(env)
	wasStopped := ctx.Err() != nil && errors.Is(err, context.Canceled)
	if wasStopped {
		return nil
	}
	return redactError(config, cli.AdviseIfLocked(err, "--standby waits until it exits"))
}

// consoleLink returns the console's URL. It may have the generated token, so only a terminal may get it.
func consoleLink(config *settings.Config, address string) string {
	token := platform.GeneratedToken(node.DatabasePath(config.Dir))
	if token == "" {
		return "http://" + address + "/"
	}
	return web.LoginLink(address, token)
}

// redactError replaces the values of the configuration's variables in an error with ${NAME}.
func redactError(c *settings.Config, err error) error {
	if err == nil {
		return nil
	}
	return &rewordedError{err, c.Redact}
}

// componentKey is the log attribute that names a part of the program.
const componentKey = "component"

// queuedLog makes a command log through a queue, so that an unread stderr cannot block its service.
type queuedLog struct{}

func (queuedLog) QueueLog(stderr io.Writer) (io.Writer, func()) {
	queue := process.NewLogQueue(stderr)
	return queue, queue.Flush
}

// rewordedError changes the text of an error, and keeps its type for errors.As.
type rewordedError struct {
	error
	reword func(string) string
}

func (e *rewordedError) Error() string { return e.reword(e.error.Error()) }
func (e *rewordedError) Unwrap() error { return e.error }
