package process

import (
	"bufio"
	"bytes"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// getStrayBody makes a request that is answered by a 204 with a body. It returns when the client
// has closed the connection, which it does after logging the body.
func getStrayBody(t *testing.T, body string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()

	closed := make(chan struct{})
	go func() {
		defer close(closed)
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		defer conn.Close()

		_, _ = http.ReadRequest(bufio.NewReader(conn))
		_, _ = io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n"+body)
		_, _ = io.Copy(io.Discard, conn)
	}()

	client := http.Client{Transport: &http.Transport{}}
	resp, err := client.Get("http://" + listener.Addr().String())
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	testkit.Receive(t, closed)
}

func TestStandardLogLosesOnlyResponseBodies(t *testing.T) {
	setups := map[string]func(io.Writer){
		"package log": log.SetOutput,
		"the program's slog handler": func(out io.Writer) {
			slog.SetDefault(slog.New(slog.NewJSONHandler(out, nil)))
		},
	}
	for name, setOutput := range setups {
		t.Run(name, func(t *testing.T) {
			defer log.SetOutput(log.Writer())
			defer log.SetFlags(log.Flags())
			defer slog.SetDefault(slog.Default())

			var out bytes.Buffer
			setOutput(&out)
			getStrayBody(t, "before the filter")

			FilterStandardLog()
			getStrayBody(t, "ada@example.com")
			log.Print("a line of package log")
			slog.Error("a line of package slog")

			require.Contains(t, out.String(), "before the filter")
			require.NotContains(t, out.String(), "ada@example.com")
			require.Contains(t, out.String(), "a line of package log")
			require.Contains(t, out.String(), "a line of package slog")
		})
	}
}
