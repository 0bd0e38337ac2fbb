package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	"outlog/examples/orders"
	"outlog/internal/dev/chaos"
	"outlog/internal/service"
	"outlog/internal/service/locate"
	"outlog/internal/service/process"
	runner "outlog/internal/service/run"
	"outlog/internal/service/settings"
	"outlog/node"
	"outlog/ops"
	"outlog/store"
)

// plugins returns the applications that are built into the program.
func plugins() []*service.Plugin { return []*service.Plugin{shop("")} }

// orderService returns the example order service. fault names a fault that the service injects
// into itself for `outlog torture`, and is normally "".
func shop(fault string) *service.Plugin {
	return &service.Plugin{
		Title:      "the order service",
		Command:    "serve",
		Migrations: orders.Migrations(),
		Consumers:  orders.Consumers,
		Checks:     orders.Checks,
		Routes: func(mux *http.ServeMux, n *node.Node, log *slog.Logger) {
			orders.New(chaos.Wrap(fault, n), log.With(component, "orders")).Routes(mux)
		},
	}
}

type serveCmd struct {
	serveFlags
	Fault string `hidden:"" env:"-" help:"Fault that the service injects into itself, for outlog torture."`
}

// Run runs the order service until the first signal, then stops gracefully.
func (c *serveCmd) Run(ctx context.Context, out output) error {
	process.CollectEarly()
	stopReleasingMemory := process.ReleaseIdleMemory()
	defer stopReleasingMemory()

	config, err := loadServe(c.given)
	if err != nil {
		return err
	}
	if err := mayServe(ctx, config.Dir); err != nil {
		return err
	}

	return asService(ctx, out, config, func(p environment) error {
		app := shop(c.Fault)
		o := config.Options
		o.Migrations = []store.Migrations{app.Migrations}
		o.Logger = p.logger
		o.TracerProvider = p.traces
		chaos.Inject(c.Fault, &o)

		n, err := service.Open(ctx, o, p.logger.With(component, "serve"))
		if err != nil {
			return err
		}
		return errors.Join(serve(ctx, n, app, config, p), n.Close())
	})
}

// serve runs a plug-in on an open node.
func serve(ctx context.Context, n *node.Node, app *service.Plugin, c *settings.Config, p environment) error {
	for _, o := range app.Consumers() {
		if err := n.Handle(o); err != nil {
			return err
		}
	}

	tasks, err := runner.Notifications(n, c, false)
	if err != nil {
		return err
	}
	return service.Run(ctx, n, service.Options{
		HTTP:  pluginHTTP(n, app, c, p),
		Tasks: tasks,
		Ready: p.ready,
		Log:   p.logger.With(component, "serve"),
	})
}

// pluginHTTP returns the server for a plug-in's clients and for operators.
func pluginHTTP(n *node.Node, app *service.Plugin, c *settings.Config, p environment) service.HTTP {
	return service.HTTP{
		Access: c.Access,
		Drain:  c.DrainTimeout,
		Logger: p.logger.With(component, "http"),
		Traces: p.traces,
		Routes: func(mux *http.ServeMux) {
			app.Routes(mux, n, p.logger)
			ops.Routes(mux, n)
		},
	}
}

// mayServe refuses the log of another program, to which the order service would add its tables
// and consumers. The node reports any other problem with the log.
func mayServe(ctx context.Context, dir string) error {
	db, err := locate.Log(dir).OpenReader(ctx)
	if err != nil {
		return nil
	}
	defer db.Close()

	prog, err := programOf(ctx, db)
	if err != nil {
		return err
	}
	other, err := prog.Other(ctx, db)
	if err != nil {
		return err
	}
	if other != "" {
		return fmt.Errorf("the log in %s belongs to %s, not to the order service; start that program instead. `outlog status` and the other commands work on any log", dir, other)
	}
	return nil
}
