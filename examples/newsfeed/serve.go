package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"

	"outlog/command"
	"outlog/node"
	"outlog/ops"
	"outlog/store"
)

// opsPrefix is the path of the console, the health checks and the metrics.
const opsPrefix = "/outlog"

// newProgram returns the service as a program.
func newProgram(dir, listen string) command.Program {
	return command.Program{
		Node:   node.Options{Dir: dir, Migrations: []store.Migrations{migrations()}},
		Listen: listen,
		Setup: func(_ context.Context, n *node.Node) (http.Handler, error) {
			if !isLoopback(listen) {
				return nil, fmt.Errorf("listen on %q: the example has no accounts; use an address such as 127.0.0.1:8081", listen)
			}

			f, err := New(n)
			return f.handler(), err
		},
	}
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
