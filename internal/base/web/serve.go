package web

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"
)

// Limits of a server. A handler whose answer takes longer to make or to send sets a
// write deadline of its own.
const (
	readHeaderTimeout = 5 * time.Second
	readTimeout       = 30 * time.Second // headers and body
	writeTimeout      = time.Minute      // from the end of the headers to that of the answer
	idleTimeout       = 2 * time.Minute
	maxHeaderBytes    = 32 << 10
	// Each client takes a file descriptor and memory, token or not; database and broker
	// need some, too.
	maxClients = 512
)

// Serve answers requests on ln with handler until ctx ends, then takes no new ones and lets
// those in flight finish for up to drain; the rest are cut off, their contexts cancelled, and
// the log says so. That is not an error: any client can cause it by not reading its answer. It
// closes ln. At the connection limit, an idle connection is closed to admit the next; if none
// is idle, the new one waits.
func Serve(ctx context.Context, ln net.Listener, handler http.Handler, drain time.Duration, log *slog.Logger) error {
	requests, cancelRequests := context.WithCancel(context.WithValue(context.WithoutCancel(ctx), stopKey{}, ctx))
	defer cancelRequests()
	c := &clients{Listener: ln, taken: make(chan struct{}, maxClients), closed: make(chan struct{}), unused: map[net.Conn]struct{}{}}
	srv := &http.Server{
		ConnState:         c.note,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		Handler:           handler,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		BaseContext:       func(net.Listener) context.Context { return requests },
	}
	served := make(chan error, 1)
	go func() { served <- srv.Serve(c) }()
	select {
	case err := <-served:
		return fmt.Errorf("serve HTTP on %s: %w", ln.Addr(), errors.Join(err, srv.Close()))
	case <-ctx.Done():
	}
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), drain)
	defer cancel()
	err := srv.Shutdown(bounded)
	<-served
	if errors.Is(err, context.DeadlineExceeded) {
		log.Warn("requests that did not end in time were cut off", "after", drain)
		err = srv.Close()
	}
	return err
}

// clients accepts as many connections as there are places in taken.
type clients struct {
	net.Listener
	taken  chan struct{}
	closed chan struct{}

	mu sync.Mutex
	// unused are those without a request: a browser opens them in advance and keeps
	// them, a probe never uses them.
	unused  map[net.Conn]struct{}
	waiting bool // for the place of an unused one
}

func (c *clients) Accept() (net.Conn, error) {
	conn, err := c.Listener.Accept()
	if err != nil {
		return nil, err
	}
	select {
	case c.taken <- struct{}{}:
		return conn, nil
	default:
	}
	c.wait(true)
	defer c.wait(false)
	select {
	case c.taken <- struct{}{}:
		return conn, nil
	case <-c.closed:
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
}

func (c *clients) wait(is bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.waiting = is
	for conn := range c.unused {
		if !c.waiting {
			return
		}
		c.drop(conn)
	}
}

// drop ends an unused connection. The caller must hold mu.
func (c *clients) drop(conn net.Conn) {
	c.waiting = false
	delete(c.unused, conn)
	_ = conn.Close()
}

// Close is called once, by the server. The server would wait for unused connections as
// for requests.
func (c *clients) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.closed)
	for conn := range c.unused {
		c.drop(conn)
	}
	return c.Listener.Close()
}

// note tracks the state of a connection.
func (c *clients) note(conn net.Conn, state http.ConnState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.unused, conn)
	switch state {
	case http.StateNew, http.StateIdle:
		c.unused[conn] = struct{}{}
		select {
		case <-c.closed:
			c.drop(conn)
		default:
			if c.waiting {
				c.drop(conn)
			}
		}
	case http.StateClosed, http.StateHijacked:
		<-c.taken
	}
}

type stopKey struct{}

// UntilStop returns a context that ends with the request, or as soon as the server
// begins to stop: for answers that would never end by themselves. The returned
// function releases it.
func UntilStop(request context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(request)
	server, ok := request.Value(stopKey{}).(context.Context)
	if !ok {
		return ctx, cancel
	}
	detach := context.AfterFunc(server, cancel)
	return ctx, func() { detach(); cancel() }
}

// TakesLong extends the server's deadline for a slow response, such as one that reads the whole stream.
func TakesLong(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(time.Hour))
}
