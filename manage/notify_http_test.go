package manage

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

func TestPostReachesARealServer(t *testing.T) {
	received := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		received <- r.Method + " " + r.Header.Get("Content-Type") + " " + string(body)
		w.WriteHeader(http.StatusNoContent)
	}))
	defer server.Close()

	require.NoError(t, post(t.Context(), server.URL, []byte(`{"alarm":true}`)))

	require.Equal(t, `POST application/json {"alarm":true}`, testkit.Receive(t, received))
}

func TestEchoOfTheURLIsNotQuoted(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if conn, _, err := http.NewResponseController(w).Hijack(); err == nil {
			_, _ = io.WriteString(conn, "GET "+r.URL.Path+" HTTP/1.1\r\n\r\n")
			_ = conn.Close()
		}
	}))
	defer server.Close()

	err := ping(t.Context(), server.URL+"/secret")

	require.EqualError(t, err, "the server's response is incomplete, or is not valid HTTP")
}
