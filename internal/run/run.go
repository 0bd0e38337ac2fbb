package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/internal/deliver"
	"outlog/internal/intake"
	"outlog/internal/web"
	"outlog/node"
	"outlog/ops"
	"outlog/relay"
	"outlog/store"
)

// Options is what a Runner needs beside its configuration.
type Options struct {
	// From says where to begin in a file whose rows the log does not know:
	// intake.Beginning or intake.Now. Empty: intake.Options has the rule.
	From string
	// Logger receives all messages. Required.
	Logger *slog.Logger
	// TracerProvider makes the node's spans. nil: none.
	TracerProvider trace.TracerProvider
}

// Runner is a node with its intakes and targets.
type Runner struct {
	o       Options
	log     *slog.Logger
	node    *node.Node
	intakes []*intake.Intake

	targets *deliver.Set

	mu      sync.Mutex // guards what a reload changes:
	config  *Config
	refused []node.Reason // reports the last reload, if it failed
}

// StopTime bounds each step of an orderly stop.
const StopTime = 5 * time.Second

// Open opens the node of a configuration and looks at the application's files. A start
// that cannot succeed fails here.
func Open(ctx context.Context, c *Config, o Options) (*Runner, error) {
	if err := c.mayStart(ctx); err != nil {
		return nil, err
	}
	migrations := []store.Migrations{intake.Migrations}
	n, err := node.Open(ctx, node.Options{Dir: c.Dir, AllowNetworkFS: c.NetworkFS, NATS: c.NATS, Site: c.Site, Upstream: c.Upstream, Retention: c.Retention, MaxDisk: c.MaxDisk, DrainTimeout: StopTime,
		Collect: c.Collect, CollectSubjects: c.CollectSubjects, KeepIDs: c.KeepIDs,
		NoBroker: !c.Streams(), Migrations: migrations, Logger: o.Logger, TracerProvider: o.TracerProvider})
	if err != nil {
		return nil, err
	}
	r := &Runner{o: o, log: o.Logger.With("component", "run"), node: n, config: c, targets: deliver.NewSet(n, c.Dir)}
	if err := r.open(ctx); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

func (r *Runner) open(ctx context.Context) error {
	c := r.config
	if !c.Streams() {
		if err := relay.Retire(ctx, r.node.Store()); err != nil {
			return err
		}
	}
	if err := r.openSources(ctx); err != nil {
		return err
	}
	r.node.AddReasons(r.sourceReasons)
	r.node.AddReasons(r.reasons)
	if err := r.openTargets(ctx); err != nil {
		return err
	}
	if len(c.Targets) == 0 && len(c.Databases) > 0 && c.Site == "" {
		r.log.Warn("there is no target: events are only kept", "advice", "add --webhook URL, or targets to outlog.yaml; from: beginning delivers these events, too")
	}
	return nil
}

// Close closes the node. Run has ended, or was never called.
func (r *Runner) Close() error {
	r.targets.Close()
	return r.node.Close()
}

// Run delivers until ctx ends, then stops gracefully. It calls ready with the address
// of its HTTP server once events come in; an error from ready ends Run.
func (r *Runner) Run(ctx context.Context, ready func(address string) error) error {
	c := r.config
	ln, err := net.Listen("tcp", c.Access.Addr)
	if err != nil {
		return fmt.Errorf("%w; --http 127.0.0.1:0 picks a free port", err)
	}
	address := web.Reachable(ln.Addr())
	if ln, err = web.Announced(ln, r.node.Announce); err != nil {
		r.log.Warn("other commands cannot find this server", "error", err)
	}
	serving, stopServing := context.WithCancelCause(ctx)
	defer stopServing(nil)
	moving, stopMoving := context.WithCancel(context.WithoutCancel(ctx))
	defer stopMoving()
	var moved, served error
	var parts, intakes sync.WaitGroup
	if c.Notify != "" {
		to, err := Notifier(c.Dir, c.Notify)
		if err != nil {
			return errors.Join(err, ln.Close())
		}
		parts.Go(func() { Notify(serving, r.node, to, r.o.Logger.With("component", "notify")) })
	}
	parts.Go(func() {
		moved = r.node.Run(moving)
		stopServing(moved) // it only ends early with an error
	})
	if err = r.registered(serving); err == nil {
		err = r.beginSources(serving)
	}
	// Requests wait in the listener's queue until now: a target that registers after an
	// event was posted would start after that event.
	parts.Go(func() {
		served = web.Serve(serving, ln, r.handler(), StopTime, r.o.Logger.With("component", "http"))
		stopServing(served)
	})
	if err == nil {
		intakes.Go(func() { r.runSources(serving) })
		if err = ready(address); err != nil {
			stopServing(err)
		}
	}
	<-serving.Done()
	intakes.Wait()
	r.targets.Release() // a stop does not wait for workers
	stopMoving()
	parts.Wait()
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		err = nil // told to stop before it was ready
	}
	return errors.Join(err, served, moved)
}

// NotifyTarget is the name under which the signing secret of notifications is kept.
const NotifyTarget = "notify"

// Notifier returns the recipient that text names, with the secret that outlog keeps in dir.
func Notifier(dir, text string) (*Recipient, error) {
	secret, err := deliver.MadeSecret(dir, NotifyTarget)
	if err != nil {
		return nil, err
	}
	return parseRecipient(text, secret)
}

// registered waits until each target has its place in the log. Events that come in
// later are after it: so the targets of the first start, which begin "now", begin with
// the oldest event, also when a first start is cut short.
func (r *Runner) registered(ctx context.Context) error {
	for _, t := range r.config.Targets {
		if err := r.node.WaitApplied(ctx, t.Name, 0); err != nil {
			return err
		}
	}
	return nil
}

// handler answers operators, workers and programs that post events.
func (r *Runner) handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", web.Home("status"))
	ops.Routes(mux, r.node)
	r.targets.Routes(mux)
	intake.PostHandler(mux, r.node.Store(), r.node.Log(), r.o.Logger.With("component", "http"))
	access := r.config.Access
	access.Scoped = scopedToken(r.targets, "")
	h := web.Guard(r.withTargets(web.Trace(r.o.TracerProvider, web.Mux(mux))), access)
	return web.Recover(r.o.Logger.With("component", "http"), h)
}
