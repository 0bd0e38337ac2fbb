package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/platform"
	"outlog/internal/service/process"
	"outlog/internal/service/program"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/store"
)

// readyDocument is the one line that run and serve print when they are ready.
type readyDocument struct {
	Event string `json:"event"`
	HTTP  string `json:"http"` // host:port
	Dir   string `json:"dir"`
}

const readyEvent = "ready"

// environment is what run and serve get from the command line, besides their settings.
type environment struct {
	logger *slog.Logger
	traces trace.TracerProvider
	ready  func(address string) error
	latest *atomic.Pointer[settings.Config] // its variables are hidden in the log
}

// use logs the warnings of a configuration that has just been read, and hides its variables in
// the log from now on.
func (p environment) use(c *settings.Config) {
	p.latest.Store(c)
	for _, warning := range c.Warnings {
		p.logger.Warn("a setting may not do what you expect", component, string(c.Service()), "detail", warning)
	}
}

// asService sets up logging and tracing, and calls run. A signal that arrives before the service
// is ready, for example during --standby, is a normal stop.
func asService(ctx context.Context, out output, c *settings.Config, run func(environment) error) error {
	p := environment{latest: new(atomic.Pointer[settings.Config])}
	p.ready = func(address string) error {
		if err := writeJSON(out.Out, readyDocument{readyEvent, address, c.Dir}); err != nil {
			return fmt.Errorf("print the ready line on stdout: %w", err)
		}
		if process.IsWatched(out.Err, c) {
			p.logger.Info("console: http://" + address + "/")
		}
		return nil
	}
	p.logger = process.NewLogger(out.Err, c, func(text string) string { return c.Redact(p.latest.Load().Redact(text)) })
	if q, ok := out.Err.(*process.LogQueue); ok {
		q.OnDrop(func(lines int) {
			p.logger.Warn("log lines were dropped, because stderr was not read", component, string(c.Service()), "lines", lines)
		})
	}
	p.use(c)
	var stopTracing func()
	var err error
	if p.traces, stopTracing, err = process.StartTracing(ctx, p.logger.With(component, "tracing"), readVersions().Version, c.DrainTimeout); err != nil {
		return err
	}
	defer stopTracing()
	if err = run(p); ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil
	}
	return redact(c, adviseIfBusy(err, "--standby waits until it exits"))
}

// adviseIfBusy replaces the library's advice for a directory that another process owns.
func adviseIfBusy(err error, advice string) error {
	if owned, ok := errors.AsType[*platform.OwnedError](err); ok && !owned.OtherName {
		return fmt.Errorf("%s; %s", owned.Error(), advice) // not wrapped, so that the first advice stays
	}
	return err
}

// redact shows ${NAME} instead of the values of variables in an error.
func redact(c *settings.Config, err error) error {
	if err == nil {
		return nil
	}
	return &rewordedError{err, c.Redact}
}

// hideVariables shows ${NAME} instead of the values of variables in a path, or in a text that
// names one. service may be nil.
func hideVariables(service *runner.Config, text string) string {
	if service == nil {
		return text
	}
	return service.Redact(text)
}

// programOf returns the program that a log belongs to.
func programOf(ctx context.Context, db *store.DB) (program.Program, error) {
	return program.Of(ctx, db, plugins())
}

// component names the part of the program that logs.
const component = "component"
