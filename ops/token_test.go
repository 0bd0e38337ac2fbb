package ops_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/ops"
	"outlog/outlogtest"
	"outlog/target"
)

func openNode(t *testing.T) *node.Node {
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	return n
}

// respond returns the response to a route such as "GET /events". It sends no token if that is empty.
func respond(h http.Handler, route, token string) *httptest.ResponseRecorder {
	method, path, _ := strings.Cut(route, " ")
	request := httptest.NewRequest(method, "http://shop.example"+path, nil)
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response := httptest.NewRecorder()
	h.ServeHTTP(response, request)
	return response
}

func TestMountedRoutesNeedAToken(t *testing.T) {
	t.Setenv("OUTLOG_TOKEN", "")
	closedRoutes := []string{"GET /events", "GET /status/", "GET /metrics", "GET /internal/status"}

	t.Run("generates one", func(t *testing.T) {
		n := openNode(t)
		handler := ops.Handler(n)
		token := platform.GeneratedToken(n.Store().Path())

		for _, route := range closedRoutes {
			refusal := respond(handler, route, "")
			require.Equal(t, http.StatusUnauthorized, refusal.Code, route)
			require.Contains(t, refusal.Body.String(), "outlog.db.token")
			require.Contains(t, refusal.Body.String(), "ops.Authorized")
			require.Equal(t, http.StatusOK, respond(handler, route, token).Code, route)
			require.Equal(t, http.StatusOK, respond(ops.Authorized(handler), route, "").Code, route)
		}
	})

	t.Run("takes OUTLOG_TOKEN", func(t *testing.T) {
		const token = "a-token-of-sixteen-characters"
		t.Setenv("OUTLOG_TOKEN", token)
		n := openNode(t)
		handler := ops.Handler(n)

		require.Equal(t, http.StatusUnauthorized, respond(handler, "GET /events", "").Code)
		require.Equal(t, http.StatusOK, respond(handler, "GET /events", token).Code)
		require.NoFileExists(t, platform.TokenFile(n.Store().Path()))
	})

	t.Run("shows probes the status without the reasons", func(t *testing.T) {
		n := openNode(t)
		n.AddReasons(func(context.Context) []node.Reason {
			return []node.Reason{{Detail: "order 7 is stuck", NotReady: true}}
		})
		handler := ops.Handler(n)

		probe := respond(handler, "GET /readyz", "")

		require.Equal(t, http.StatusServiceUnavailable, probe.Code)
		require.JSONEq(t, `{"ready":false,"reasons":[]}`, probe.Body.String())
		require.Contains(t, respond(ops.Authorized(handler), "GET /readyz", "").Body.String(), "order 7")
		require.Equal(t, http.StatusOK, respond(handler, "GET /healthz", "").Code)
	})

	t.Run("shares it with the workers", func(t *testing.T) {
		n := openNode(t)
		ops.Handler(n)
		token := platform.GeneratedToken(n.Store().Path())
		workers, err := target.Add(t.Context(), n, target.Options{Name: "jobs", Start: consumer.Now, To: target.Pull{}})
		require.NoError(t, err)
		defer workers.Close()

		require.Equal(t, http.StatusUnauthorized, respond(workers, "POST /pull/other", "").Code)
		require.Equal(t, http.StatusNotFound, respond(workers, "POST /pull/other", token).Code)
		require.Equal(t, http.StatusNotFound, respond(ops.Authorized(workers), "POST /pull/other", "").Code)
	})

	t.Run("asks a test for none", func(t *testing.T) {
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true}))

		require.Equal(t, http.StatusOK, respond(ops.Handler(n.Node), "GET /events", "").Code)
	})
}

func TestServeGeneratesAToken(t *testing.T) {
	t.Setenv("OUTLOG_TOKEN", "")
	n := openNode(t)
	ctx, stop := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- ops.Serve(ctx, n, ops.Options{}) }()
	var owner platform.Owner
	require.Eventually(t, func() bool {
		owner, _, _ = platform.OwnerOf(n.Store().Path())
		return owner.Address != ""
	}, testkit.Limit, 10*time.Millisecond)

	for path, want := range map[string]int{"/events": http.StatusUnauthorized, "/metrics": http.StatusOK} {
		response, err := http.Get("http://" + owner.Address + path)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, want, response.StatusCode, path)
	}
	require.Eventually(t, func() bool {
		_, err := serviceclient.PeerOf(owner, "").Status(ctx)
		return err == nil
	}, testkit.Limit, 10*time.Millisecond, "the commands find the token")

	stop()
	require.NoError(t, testkit.Receive(t, served))
}
