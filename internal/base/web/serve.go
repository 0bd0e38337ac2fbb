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
	requestCtx, cancelRequests := context.WithCancel(context.WithValue(context.WithoutCancel(ctx), stopKey{}, ctx))
	defer cancelRequests()
	listener := &limitListener{Listener: ln, slots: make(chan struct{}, maxClients), closed: make(chan struct{}), idle: map[net.Conn]struct{}{}}
	srv := &http.Server{
		ConnState:         listener.trackConnState,
		ErrorLog:          slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		Handler:           handler,
		ReadHeaderTimeout: readHeaderTimeout,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		BaseContext:       func(net.Listener) context.Context { return requestCtx },
	}
	serveErr := make(chan error, 1)
	go func() { serveErr <- srv.Serve(listener) }()
	select {
	case err := <-serveErr:
		return fmt.Errorf("serve HTTP on %s: %w", ln.Addr(), errors.Join(err, srv.Close()))
	case <-ctx.Done():
	}
	drainCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), drain)
	defer cancel()
	err := srv.Shutdown(drainCtx)
	<-serveErr
	if errors.Is(err, context.DeadlineExceeded) {
		log.Warn("requests that did not end in time were cut off", "after", drain)
		err = srv.Close()
	}
	return err
}

// limitListener accepts as many connections as there are places in taken.
type limitListener struct {
	net.Listener
	slots  chan struct{}
	closed chan struct{}

	mu sync.Mutex
	// idle are those without a request: a browser opens them in advance and keeps
	// them, a probe never uses them.
	idle      map[net.Conn]struct{}
	needsSlot bool // for the place of an unused one
}

func (l *limitListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	select {
	case l.slots <- struct{}{}:
		return conn, nil
	default:
	}
	l.setNeedsSlot(true)
	defer l.setNeedsSlot(false)
	select {
	case l.slots <- struct{}{}:
		return conn, nil
	case <-l.closed:
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
}

func (l *limitListener) setNeedsSlot(needsSlot bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.needsSlot = needsSlot
	for conn := range l.idle {
		if !l.needsSlot {
			return
		}
		l.closeIdle(conn)
	}
}

// closeIdle ends an unused connection. The caller must hold mu.
func (l *limitListener) closeIdle(conn net.Conn) {
	l.needsSlot = false
	delete(l.idle, conn)
	_ = conn.Close()
}

// Close is called once, by the server. The server would wait for unused connections as
// for requests.
func (l *limitListener) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.closed)
	for conn := range l.idle {
		l.closeIdle(conn)
	}
	return l.Listener.Close()
}

// trackConnState tracks the state of a connection.
func (l *limitListener) trackConnState(conn net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.idle, conn)
	switch state {
	case http.StateNew, http.StateIdle:
		l.idle[conn] = struct{}{}
		select {
		case <-l.closed:
			l.closeIdle(conn)
		default:
			if l.needsSlot {
				l.closeIdle(conn)
			}
		}
	case http.StateClosed, http.StateHijacked:
		<-l.slots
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
