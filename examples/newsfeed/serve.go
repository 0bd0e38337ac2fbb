package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"time"

	"outlog/node"
	"outlog/ops"
	"outlog/store"
)

// opsPrefix is the path of the console, the health checks and the metrics.
const opsPrefix = "/outlog"

// serve runs the service and its HTTP server until ctx ends.
func serve(ctx context.Context, dir, listen string, out io.Writer) (err error) {
	if !isLoopback(listen) {
		return fmt.Errorf("listen on %q: the example has no accounts or token; use an address such as 127.0.0.1:8081",
			listen)
	}

	n, err := node.Open(ctx, node.Options{
		Dir:        dir,
		Migrations: []store.Migrations{migrations()},
		Logger:     slog.New(slog.NewTextHandler(os.Stderr, nil)),
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, n.Close()) }()

	f, err := New(n)
	if err != nil {
		return err
	}
	ln, err := net.Listen("tcp", listen)
	if err != nil {
		return err
	}
	defer ln.Close()
	if err := n.Announce(ln.Addr().String() + opsPrefix); err != nil { // for commands such as `outlog verify`
		n.Logger("http").Warn("the outlog command cannot find this server", "error", err)
	}
	fmt.Fprintf(out, "http://%s\n", ln.Addr())

	server := &http.Server{
		Handler:      f.handler(),
		ReadTimeout:  30 * time.Second,
		WriteTimeout: time.Minute,
		BaseContext:  func(net.Listener) context.Context { return ctx }, // ends the clients that follow the log
	}
	results := make(chan error, 2)

	// The node must outlive the last request, so the deferred Close stops it instead of ctx.
	go func() { results <- n.Run(context.WithoutCancel(ctx)) }()
	go func() { results <- server.Serve(ln) }()
	select {
	case err = <-results:
	case <-ctx.Done():
	}

	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	return errors.Join(err, server.Shutdown(shutdownCtx))
}

// handler returns the service's routes. It rejects unknown host names, so
// that other websites cannot use the service through a browser on this machine.
func (f *Feed) handler() http.Handler {
	mux := http.NewServeMux()
	f.Routes(mux)
	// The example has no accounts. A real service puts its login in front of Authorized, or leaves that out.
	mux.Handle(opsPrefix+"/", ops.Authorized(http.StripPrefix(opsPrefix, ops.Handler(f.Node))))

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isLoopback(r.Host) {
			writeProblem(w, http.StatusMisdirectedRequest, "this server does not answer for that host name", "Host")
			return
		}
		if _, pattern := mux.Handler(r); pattern == "" {
			w = problemWriter{w} // No route matches, so turn the mux's 404 or 405 into a problem document.
		}
		mux.ServeHTTP(w, r)
	})
}

// problemWriter turns a ServeMux's own responses, such as 404 and 405, into problem documents.
type problemWriter struct{ http.ResponseWriter }

func (w problemWriter) WriteHeader(status int)    { writeProblem(w.ResponseWriter, status, "", "") }
func (problemWriter) Write(p []byte) (int, error) { return len(p), nil }

// isLoopback reports whether an address, with or without a port, is on this machine.
func isLoopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
