package network

import (
	"context"
	"net"
)

type noResetKey struct{}

// WithoutReset returns a context for a request whose connection is closed cleanly even if the request
// is given up.
func WithoutReset(ctx context.Context) context.Context {
	return context.WithValue(ctx, noResetKey{}, true)
}

// MayReset reports whether a request's connection is reset if the request is given up.
func MayReset(ctx context.Context) bool { return ctx.Value(noResetKey{}) == nil }

// ResetOnClose sets whether closing a connection resets it. That also applies when the
// process dies. After an ordinary close the kernel keeps sending what was written, so a request that
// was given up could arrive after later ones. Idle connections should not be reset, because servers
// log that as an error.
func ResetOnClose(conn net.Conn, reset bool) {
	linger := -1
	if reset {
		linger = 0
	}
	if socket := socketOf(conn); socket != nil {
		_ = socket.SetLinger(linger) // It may be closed already.
	}
}

// Reset closes a connection, and discards what it has not sent yet. conn may be nil.
func Reset(conn net.Conn) {
	if socket := socketOf(conn); socket != nil {
		ResetOnClose(socket, true)
		_ = socket.Close() // It may be closed already.
	}
}

// socketOf returns the TCP connection below all layers such as TLS, or nil.
func socketOf(conn net.Conn) *net.TCPConn {
	if layer, ok := conn.(interface{ NetConn() net.Conn }); ok {
		return socketOf(layer.NetConn())
	}
	socket, _ := conn.(*net.TCPConn)
	return socket
}
