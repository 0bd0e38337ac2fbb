package web

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// Port is a listening socket that outlasts its servers. While it has none, a substitute answers.
type Port struct {
	socket     net.Listener
	server     atomic.Pointer[turn] // the last one that has accepted
	substitute *turn
	begin      func()
	end        func()
	running    sync.WaitGroup
}

// OpenPort listens on an address. Connections wait until a server accepts them, or Answer is called.
func OpenPort(addr string, substitute http.Handler, log *slog.Logger) (*Port, error) {
	socket, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &Port{socket: socket, end: cancel}
	p.substitute = p.newTurn()
	p.begin = sync.OnceFunc(func() {
		p.running.Go(p.accept)
		p.running.Go(func() { _ = Serve(ctx, p.substitute, substitute, time.Second, log) }) // a turn fails only when it is closed
	})
	return p, nil
}

// Addr returns the socket's address.
func (p *Port) Addr() net.Addr { return p.socket.Addr() }

// Answer lets the substitute begin.
func (p *Port) Answer() { p.begin() }

// Listener returns a listener for the next server. It gets all connections from its first Accept until it is closed.
func (p *Port) Listener() net.Listener { return p.newTurn() }

// Close closes the socket. The last server must have ended.
func (p *Port) Close() error {
	err := p.socket.Close()
	p.end()
	p.running.Wait()
	return err
}

func (p *Port) accept() {
	for {
		conn, err := p.socket.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of descriptors
			time.Sleep(100 * time.Millisecond)
			continue
		}
		if !p.server.Load().take(conn) && !p.substitute.take(conn) {
			_ = conn.Close()
		}
	}
}

// turn is the listener of one server.
type turn struct {
	port   *Port
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (p *Port) newTurn() *turn {
	return &turn{port: p, conns: make(chan net.Conn), closed: make(chan struct{})}
}

// take hands a connection to the server, unless that has ended. t may be nil.
func (t *turn) take(conn net.Conn) bool {
	if t == nil {
		return false
	}
	select {
	case t.conns <- conn:
		return true
	case <-t.closed:
		return false
	}
}

func (t *turn) Accept() (net.Conn, error) {
	if t != t.port.substitute {
		t.port.server.Store(t)
		t.port.begin()
	}
	select {
	case conn := <-t.conns:
		return conn, nil
	case <-t.closed:
		return nil, net.ErrClosed
	}
}

func (t *turn) Addr() net.Addr { return t.port.Addr() }

func (t *turn) Close() error {
	t.once.Do(func() { close(t.closed) })
	return nil
}
