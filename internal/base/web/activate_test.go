package web_test

import (
	"log/slog"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/web"
)

// TestActivatedListenerGetsEarlyRequests: a client may connect right after the ready line, before
// the server's goroutine has begun to accept. The fallback server must not respond to it.
func TestActivatedListenerGetsEarlyRequests(t *testing.T) {
	port := web.NewPort(http.NotFoundHandler(), slog.New(slog.DiscardHandler))
	require.NoError(t, port.Listen("127.0.0.1:0"))
	port.StartFallback()
	defer port.Close()

	listener, err := web.Announce(port.Listener(), func(string) error { return nil })
	require.NoError(t, err)
	defer listener.Close()
	web.Activate(listener)

	client, err := net.Dial("tcp", port.Addr().String())
	require.NoError(t, err)
	defer client.Close()
	_, err = client.Write([]byte("GET / HTTP/1.0\r\n\r\n"))
	require.NoError(t, err)
	require.NoError(t, client.SetReadDeadline(time.Now().Add(200*time.Millisecond)))
	_, err = client.Read(make([]byte, 1))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded, "the fallback server has responded")

	accepted, err := listener.Accept()
	require.NoError(t, err)
	require.NoError(t, accepted.Close())
}
