package cli

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"go.opentelemetry.io/otel/trace"

	"outlog/examples/orders"
	"outlog/internal/platform"
	"outlog/internal/retry"
	runner "outlog/internal/run"
	"outlog/internal/trial"
	"outlog/internal/web"
	"outlog/node"
	"outlog/ops"
	"outlog/store"
)

type serveCmd struct {
	serveFlags
	Fault string `hidden:"" env:"-" help:"What the service does to itself, for outlog torture."`
}

// serveFlags are the settings of the service; config shows them.
type serveFlags struct {
	Dir            string        `default:"${dir}" predictor:"dir" placeholder:"DIR" help:"Data directory; it is made if it is not there (${default})."`
	HTTP           string        `name:"http" default:"127.0.0.1:8080" placeholder:"HOST:PORT" help:"Listen here; port 0 picks a free one (${default})."`
	PublicHost     string        `placeholder:"NAME" help:"Host name by which a proxy on this machine is reached that passes the Host header on."`
	ReadToken      string        `placeholder:"TOKEN" help:"Token that may come instead of --token, for requests that change nothing."`
	Synchronous    string        `default:"full" enum:"full,normal" placeholder:"MODE" help:"full: accepted orders survive power loss. normal: power loss may take the last ones (${default})."`
	DrainTimeout   time.Duration `default:"5s" placeholder:"DURATION" help:"Bounds each step of an orderly stop (${default})."`
	Retention      time.Duration `default:"0s" placeholder:"DURATION" help:"Prune events older than this that no consumer needs; 0s keeps them for ever (${default})."`
	RetentionBytes byteSize      `default:"0" placeholder:"BYTES" help:"Prune the oldest such events until the log is no larger; 0: whatever its size (${default})."`
	MaxDisk        byteSize      `default:"0" placeholder:"BYTES" help:"Refuse orders before database and stream take more than this; 0: no limit (${default})."`
	archiveFlags
	InboxWindow int64         `default:"1000000" placeholder:"POSITIONS" help:"Keep inbox rows for this many positions below a consumer's cursor; -1 keeps all (${default})."`
	HistoryAge  time.Duration `default:"2160h" placeholder:"DURATION" help:"Remember failed attempts for this long; -1ns: for ever (${default})."`
	Standby     bool          `help:"Wait while another process owns the directory, and take over when it ends."`
	NATS        natsFlags     `embed:""`
	siteFlags
	AllowNetworkFS     bool `name:"allow-network-fs" help:"Allow a directory on a network file system."`
	ExternalCheckpoint bool `help:"Leave checkpoints of the database to another program, such as Litestream."`
	notifyFlag
	tokenFlag
	logFlags
}

// readyDocument is the one line that serve prints, when it is ready.
type readyDocument struct {
	Event string `json:"event"`
	HTTP  string `json:"http"` // host:port
	Dir   string `json:"dir"`
}

const readyEvent = "ready"

// Run runs the order service until the first signal, then drains.
func (c *serveCmd) Run(ctx context.Context, out output) error {
	collectEarly()
	defer keepSmall()()
	logger := c.logger(out.Err)
	log := logger.With(component, "serve")
	o := c.options()
	if err := errors.Join(web.CheckListen(c.HTTP, c.Token), o.Check()); err != nil {
		return err
	}
	o.Logger = logger
	trial.Inject(c.Fault, &o)
	provider, stopTracing, err := startTracing(ctx, logger.With(component, "tracing"), c.DrainTimeout)
	if err != nil {
		return err
	}
	defer stopTracing()
	o.TracerProvider = provider
	if owner, held, _ := platform.OwnerOf(node.DatabasePath(c.Dir)); held && c.Standby {
		log.Info("standing by until the owner of the directory ends", "dir", c.Dir, "owner_pid", owner.PID)
	}
	var n *node.Node
	if err = c.mayServe(ctx); err == nil {
		n, err = node.Open(ctx, o)
	}
	if ctx.Err() != nil && errors.Is(err, context.Canceled) {
		return nil // told to stop while it was waiting
	}
	if err != nil {
		return err
	}
	c.logGuarantee(n, log)
	return errors.Join(c.serve(ctx, n, provider, logger, out), n.Close())
}

// mayServe refuses a log that another program works on: the order service would add
// its tables and consumers. The node reports any other problem with the log.
func (c *serveCmd) mayServe(ctx context.Context) error {
	db, err := dataDir{c.Dir}.openReader(ctx)
	if err != nil {
		return nil
	}
	defer db.Close()
	other, err := program(ctx, db)
	if err == nil && other != "" {
		err = fmt.Errorf("the log in %s is not the order service's, but that of %s: start that; `outlog status` and the other commands work on it, too", c.Dir, printable(other))
	}
	return err
}

// options are the node's part of the settings.
func (c *serveFlags) options() node.Options {
	return node.Options{
		Dir:                c.Dir,
		Standby:            c.Standby,
		NATS:               c.NATS.broker(c.Upstream != ""),
		Site:               c.Site,
		Upstream:           c.upstream(c.NATS),
		ExternalCheckpoint: c.ExternalCheckpoint,
		AllowNetworkFS:     c.AllowNetworkFS,
		Synchronous:        strings.ToUpper(c.Synchronous),
		DrainTimeout:       c.DrainTimeout,
		Retention:          c.Retention,
		RetentionBytes:     int64(c.RetentionBytes),
		MaxDisk:            int64(c.MaxDisk),
		Archive:            c.Archive,
		ArchiveFormat:      c.ArchiveFormat,
		InboxWindow:        c.InboxWindow,
		HistoryAge:         c.HistoryAge,
		Migrations:         []store.Migrations{orders.Migrations()},
	}
}

// lastAnswers is how long requests are still answered, with 503 and the reason, when the
// database file is gone or the disk has failed to write: a restart alone does not fix
// that, and clients and monitors learn why.
const lastAnswers = 5 * time.Second

// serve stops in order: first no more requests, then the node drains.
func (c *serveCmd) serve(ctx context.Context, n *node.Node, traces trace.TracerProvider, logger *slog.Logger, out output) error {
	log := logger.With(component, "serve")
	for _, o := range orders.Consumers() {
		if err := n.Handle(o); err != nil {
			return err
		}
	}
	handler := c.handler(n, traces, logger)
	var to *runner.Recipient
	if c.Notify != "" {
		var err error
		if to, err = runner.Notifier(c.Dir, c.Notify); err != nil {
			return err
		}
	}
	ln, err := net.Listen("tcp", c.HTTP)
	if err != nil {
		return fmt.Errorf("%w; --http 127.0.0.1:0 picks a free port", err)
	}
	ln, err = web.Announced(ln, n.Announce)
	if err != nil {
		log.Warn("other commands cannot find this server", "error", err)
	}
	requests, stopRequests := context.WithCancel(ctx)
	defer stopRequests()
	moving, stopMoving := context.WithCancel(context.WithoutCancel(ctx))
	defer stopMoving()
	moved := make(chan error, 1)
	go func() {
		err := n.Run(moving)
		if errors.Is(err, store.ErrReplaced) || errors.Is(err, store.ErrNotSynced) {
			retry.Pause(requests, lastAnswers)
		}
		moved <- err
		stopRequests() // it only ends early with an error
	}()
	if to != nil {
		told := make(chan struct{})
		go func() { defer close(told); runner.Notify(requests, n, to, logger.With(component, "notify")) }()
		defer func() { stopRequests(); <-told }()
	}
	announced := announce(requests, out, log, web.Reachable(ln.Addr()), c.Dir)
	if announced != nil {
		stopRequests() // clients cannot learn the address
		announced = fmt.Errorf("say on stdout that the service is ready: %w", announced)
	}
	served := web.Serve(requests, ln, handler, c.DrainTimeout, logger.With(component, "http"))
	stopMoving()
	return errors.Join(announced, served, <-moved)
}

// handler answers for the order service and for operators.
func (c *serveCmd) handler(n *node.Node, traces trace.TracerProvider, log *slog.Logger) http.Handler {
	mux := http.NewServeMux()
	orders.New(trial.Wrap(c.Fault, n), log.With(component, "orders")).Routes(mux)
	mux.Handle("GET /{$}", web.Home("status"))
	ops.Routes(mux, n)
	return web.Recover(log.With(component, "http"), web.Guard(web.Trace(traces, web.Mux(mux)), web.Access{Addr: c.HTTP, Token: c.Token, ReadToken: c.ReadToken, PublicHost: c.PublicHost}))
}

// logGuarantee logs the guarantee at every start, as a warning if it is weaker than
// it could be.
func (c *serveCmd) logGuarantee(n *node.Node, log *slog.Logger) {
	on := platform.FileSystemOf(c.Dir)
	text, full := n.Guarantee()
	if !full {
		log.Warn("the guarantee is less than it could be", "guarantee", text, "file_system", on.Name)
		return
	}
	log.Info("the guarantee in force", "guarantee", text, "file_system", on.Name)
}
