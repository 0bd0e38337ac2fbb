// Package ops is the operator's side of a program that embeds a node: health,
// metrics, the log, and what the outlog command asks a running node.
//
//	GET /healthz       200, or 503 when the process no longer makes progress
//	GET /readyz        200 while events move as they should, else 503 and the reasons
//	GET /metrics       for Prometheus
//	GET /events        the log, as NDJSON or server-sent events
//	GET /events/{id}   the history of one event
//	GET /status        pages for people, to look and to act; Serve redirects / there
//	/internal/...      for the commands status, verify, reconcile and doctor
//
// docs/operations.md says what is in them. Serve is a server for it; Routes adds it
// to one that the program has.
package ops

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"time"

	"outlog/internal/admin/console"
	"outlog/internal/admin/web"
	"outlog/internal/service"
	"outlog/node"
)

// Options configures Serve.
type Options struct {
	// Listen is host:port. Empty: a free port of 127.0.0.1, which the outlog command
	// finds by itself.
	Listen string
	// Token has to come with every request but GET /healthz, as "Authorization:
	// Bearer TOKEN". Off loopback it is required.
	Token string
	// ReadToken may be given instead of Token, for requests that change nothing: for viewers
	// and monitoring. Empty: none.
	ReadToken string
	// PublicHost is the host name by which a proxy on this machine, such as one for
	// TLS, is reached, if it passes the Host header on. Empty: none.
	PublicHost string
	// Logger receives the errors of requests. nil: the node's.
	Logger *slog.Logger
}

// drain is how long requests may take once Serve was told to end.
const drain = time.Second

// Serve answers until ctx ends, on the caller's goroutine, alongside Run. It
// refuses requests for a host other than loopback, Listen's (on every interface:
// any) and PublicHost, or come from pages of other origins.
//
// Errors: an address off loopback without a token, and the operating system's.
func Serve(ctx context.Context, n *node.Node, o Options) error {
	return service.HTTP{
		Access: web.Access{Addr: cmp.Or(o.Listen, "127.0.0.1:0"), Token: o.Token, ReadToken: o.ReadToken, PublicHost: o.PublicHost},
		Routes: func(mux *http.ServeMux) { Routes(mux, n) },
		Drain:  drain,
		Logger: cmp.Or(o.Logger, n.Logger("http")),
	}.Serve(ctx, n)
}

// Handler returns the same answers for a server whose paths are taken, such as one with a
// GET /status of its own. Mount it below a prefix:
//
//	mux.Handle("/outlog/", http.StripPrefix("/outlog", ops.Handler(n)))
//	err := n.Announce("127.0.0.1:8080/outlog") // for the outlog command
//
// Like Routes, it checks no credentials.
func Handler(n *node.Node) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /{$}", web.Home("status"))
	Routes(mux, n)
	return mux
}

// Routes adds the answers to the mux of a server that the program has. It checks no
// credentials: any client that reaches the routes can read the log and have the stream
// rebuilt. The outlog command finds the server when its address was given to n.Announce.
func Routes(mux *http.ServeMux, n *node.Node) {
	web.Health(mux, func() bool { return n.Watch().Hung(time.Now()) != "" }, func(ctx context.Context) (reasons, warnings []string) {
		for _, r := range n.Health(ctx) {
			if r.NotReady {
				reasons = append(reasons, r.String())
			} else {
				warnings = append(warnings, r.String())
			}
		}
		return reasons, warnings
	})
	mux.Handle("GET /metrics", metricsHandler(n))
	pages := http.StripPrefix("/status", console.Handler(n, n.Logger("console")))
	mux.Handle("GET /status", pages)
	mux.Handle("/status/", pages)
	newFeed(n.Store(), n.Log()).Routes(mux)
	console.PeerRoutes(mux, n)
}
