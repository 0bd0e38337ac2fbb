package standalone

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"outlog/internal/admin/console"
	"outlog/internal/base/laststart"
	"outlog/internal/cli"
	runner "outlog/internal/run"
	"outlog/internal/run/installation"
	"outlog/internal/run/process"
	"outlog/internal/run/settings"
	"outlog/internal/service"
	"outlog/node"
	"outlog/ops"
	"outlog/store"
)

// shopLink leads to the page of the order service.
var shopLink = console.Link{Title: "Shop", Path: "shop"}

type serveCmd struct {
	serveFlags
	queuedLog
	Fault string `hidden:"" env:"-" help:"Fault that the service injects into itself, for outlog torture."`
}

// Run runs the order service until the first signal, then stops gracefully.
func (c *serveCmd) Run(ctx context.Context, out cli.Output) error {
	process.TuneGCForMemory()
	stopReleasingMemory := process.ReleaseIdleMemory()
	defer stopReleasingMemory()

	config, err := loadServe(c.values)
	if err != nil {
		return err
	}
	if err := checkMayServe(ctx, config.Dir); err != nil {
		return err
	}

	return runAsService(ctx, out, config, func(env serviceEnv) error {
		app := shop(c.Fault)
		opts := config.Options
		opts.Migrations = []store.Migrations{app.Migrations}
		opts.Engine.Program = laststart.Example
		opts.Engine.TrustsRequests = true
		opts.Logger = env.logger
		opts.TracerProvider = env.traces
		app.Configure(&opts)

		n, err := service.Open(ctx, opts, env.logger.With(componentKey, "serve"))
		if err != nil {
			return err
		}
		return errors.Join(serve(ctx, n, app, config, env), n.Close())
	})
}

// serve runs a plug-in on an open node.
func serve(ctx context.Context, n *node.Engine, app *service.Plugin, c *settings.Config, env serviceEnv) error {
	for _, o := range app.Consumers() {
		if err := n.Handle(o); err != nil {
			return err
		}
	}

	tasks, err := runner.NotificationTasks(n, c, false)
	if err != nil {
		return err
	}
	log := env.logger.With(componentKey, "serve")
	return service.Run(ctx, n, service.Options{
		HTTP:  pluginHTTP(n, app, c, env),
		Tasks: tasks,
		Log:   log,
		Ready: func(address string) error {
			log.Info("the shop is open", "url", "http://"+address+"/"+shopLink.Path)
			return env.ready(address)
		},
	})
}

// pluginHTTP returns the server for a plug-in's clients and for operators.
func pluginHTTP(n *node.Engine, app *service.Plugin, c *settings.Config, env serviceEnv) service.HTTP {
	access := c.Access
	access.Page = shopLink.Path
	return service.HTTP{
		Access:       access,
		DrainTimeout: c.DrainTimeout,
		Logger:       env.logger.With(componentKey, "http"),
		Traces:       env.traces,
		Wrap:         func(next http.Handler) http.Handler { return console.WithLink(next, shopLink) },
		Routes: func(mux *http.ServeMux) {
			app.Routes(mux, n.Node, env.logger)
			ops.Routes(mux, n.Node)
		},
	}
}

// checkMayServe refuses the log of another program, to which the order service would add its tables
// and consumers. The node reports any other problem with the log.
func checkMayServe(ctx context.Context, dir string) error {
	db, err := installation.Log(dir).OpenAnyVersion(ctx)
	if err != nil {
		return nil
	}
	defer db.Close()

	prog, err := cli.ProgramOf(ctx, db)
	if err != nil {
		return err
	}
	if prog.HasExampleTables() {
		return nil
	}

	otherProgram, err := prog.DescribeForeign(ctx, db)
	if err != nil {
		return err
	}
	if otherProgram != "" {
		return fmt.Errorf("the log in %s belongs to %s, not to the order service; start that program instead. "+
			"`outlog status` and the other commands work on any log", dir, otherProgram)
	}
	return nil
}
