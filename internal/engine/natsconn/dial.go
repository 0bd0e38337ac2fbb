package natsconn

import (
	"context"
	"errors"
	"net"
	"syscall"
)

// DialFunc adapts a function to nats.CustomDialer.
type DialFunc func(network, address string) (net.Conn, error)

func (d DialFunc) Dial(network, address string) (net.Conn, error) { return d(network, address) }

// CloseWithContext returns a connection that is closed when ctx ends.
func CloseWithContext(ctx context.Context, conn net.Conn) net.Conn {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	return &contextConn{Conn: conn, stopAfterFunc: stop}
}

// contextConn is the result of CloseWithContext. Its Close also unregisters the context's
// callback. Use it as a pointer, because the client library compares connections with ==.
type contextConn struct {
	net.Conn
	stopAfterFunc func() bool
}

func (c *contextConn) Close() error {
	c.stopAfterFunc()
	return c.Conn.Close()
}

// readToEndConn ignores write errors after the server has closed the connection. A server does
// that right after rejecting a login, while the client may still be writing. The client would
// otherwise report a broken pipe, and never read the reason for the rejection.
type readToEndConn struct{ net.Conn }

func (c *readToEndConn) Write(p []byte) (int, error) {
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

// DialTCP opens a connection that is closed when ctx ends.
func DialTCP(ctx context.Context, dialer *net.Dialer, address string) (net.Conn, error) {
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return &readToEndConn{CloseWithContext(ctx, conn)}, nil
}
