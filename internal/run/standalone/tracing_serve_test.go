package standalone_test

import (
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"outlog/internal/dev/testkit"
	"outlog/internal/run/process"
)

// startTraced runs `outlog serve` with spans for an endpoint, places an order, and
// waits until it is applied and published.
func startTraced(t *testing.T, endpoint, drain string, env ...string) *server {
	if runtime.GOOS == "windows" {
		t.Skip("no SIGTERM")
	}
	env = append(append(os.Environ(), "OTEL_EXPORTER_OTLP_ENDPOINT="+endpoint,
		"OTEL_EXPORTER_OTLP_HEADERS=authorization=hush", "OTEL_BSP_SCHEDULE_DELAY=1"), env...)
	s, _, err := startServer(t.TempDir(), env, "--drain-timeout", drain)
	require.NoError(t, err)
	t.Cleanup(func() { s.end(os.Kill) })
	resp, err := http.Post(s.base+"/orders", "application/json", strings.NewReader(`{"customer_id":"c1","lines":[{"sku":"tea","qty":1,"unit_price_cents":450}]}`))
	require.NoError(t, err)
	defer resp.Body.Close()
	require.Equal(t, http.StatusCreated, resp.StatusCode)
	var placed struct {
		ID      string `json:"order_id"`
		EventID string `json:"event_id"`
	}
	require.NoError(t, json.NewDecoder(resp.Body).Decode(&placed))
	require.Eventually(t, func() bool {
		const consumers = 2
		shown, err := http.Get(s.base + "/orders/" + placed.ID + "?wait=30s")
		require.NoError(t, err)
		defer shown.Body.Close()
		require.Equal(t, http.StatusOK, shown.StatusCode)
		b, err := io.ReadAll(shown.Body)
		return err == nil && strings.Count(string(b), `"state":"applied"`) == consumers
	}, testkit.Limit, 5*time.Millisecond)
	require.Eventually(t, func() bool {
		resp, err := http.Get(s.base + "/events/" + placed.EventID)
		require.NoError(t, err)
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		return err == nil && strings.Contains(string(b), `"state":"published"`)
	}, testkit.Limit, 5*time.Millisecond)
	return s
}

// TestServeExportsTraces: the spans of an order arrive at a collector, the last
// ones at the stop.
func TestServeExportsTraces(t *testing.T) {
	bodies := make(chan string, 100)
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		b, _ := io.ReadAll(r.Body)
		bodies <- r.URL.Path + " " + r.Header.Get("Authorization") + " " + string(b)
	}))
	defer collector.Close()
	log := startTraced(t, collector.URL, longDrain, "OTEL_BSP_SCHEDULE_DELAY=3600000").end(syscall.SIGTERM)
	require.Contains(t, log, "exit status 0 ")
	require.Contains(t, log, collector.URL)
	require.NotContains(t, log, "hush")
	close(bodies)
	var names []string
	for b := range bodies {
		var sent tracepb.TracesData
		body, ok := strings.CutPrefix(b, "/v1/traces hush ")
		require.True(t, ok)
		require.NoError(t, proto.Unmarshal([]byte(body), &sent))
		for _, r := range sent.ResourceSpans {
			require.Contains(t, r.Resource.String(), "service.name")
			for _, scope := range r.ScopeSpans {
				for _, span := range scope.Spans {
					names = append(names, span.Name)
				}
			}
		}
	}
	require.Subset(t, names, []string{"POST /orders", "append OrderCreated", "publish OrderCreated", "apply OrderCreated"})
}

// TestDeadCollectorDoesNoHarm: one that refuses, and one that never answers. The
// service works, says so once, and stops in time.
func TestDeadCollectorDoesNoHarm(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close() // accepts and says nothing
	for name, c := range map[string]struct{ endpoint, drain, says string }{
		"refuses":       {"http://" + testkit.FreeAddress(t), longDrain, "traces are not exported and are lost"},
		"never answers": {"http://" + ln.Addr().String(), "500ms", "the last spans were not exported in time"},
	} {
		s := startTraced(t, c.endpoint, c.drain)
		log := s.end(syscall.SIGTERM)
		require.Contains(t, log, "exit status 0 ", name)
		if c.drain == longDrain {
			require.NotContains(t, log, "not exported in time", "a refused export is not repeated until the drain ends")
		}
		require.Equal(t, 1, strings.Count(log, c.says), log)
		require.NotContains(t, log, process.TracingErrorMessage, "said once")
		require.NotContains(t, log, "hush")
	}
}
