package process

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const otlpEndpoint = "OTEL_EXPORTER_OTLP_ENDPOINT"

// TestTracingVariables: which of the standard variables make serve trace, and
// which it ignores, with a warning that shows no secret.
func TestTracingVariables(t *testing.T) {
	for _, c := range []struct {
		env     map[string]string
		on      bool
		ignored string
	}{
		{nil, false, ""},
		{map[string]string{otlpEndpoint: "http://collector:4318"}, true, ""},
		{map[string]string{otlpTraces: "https://collector/v1/traces"}, true, ""},
		{map[string]string{otelExporter: "otlp"}, true, ""},
		{map[string]string{otelExporter: "none", otlpEndpoint: "http://collector:4318"}, false, ""},
		{map[string]string{otelDisabled: "TRUE", otlpEndpoint: "http://collector:4318"}, false, ""},
		{map[string]string{otelDisabled: "true", otelExporter: "zipkin"}, false, ""},
		{map[string]string{otelExporter: "zipkin"}, false, otelExporter + " names an unsupported exporter"},
		{map[string]string{otelExporter: "console", otlpEndpoint: "http://collector:4318"}, true, otelExporter + " names an unsupported exporter"},
		{map[string]string{otelExporter: "console, OTLP"}, true, otelExporter + " names an unsupported exporter"},
		{map[string]string{otlpEndpoint: "hush@collector:4317"}, false, otlpEndpoint + " must be an http or https URL"},
		{map[string]string{otlpEndpoint: "http://collector", otlpTraces: "grpc://hush"}, false, otlpTraces + " must be an http or https URL"},
		{map[string]string{otlpEndpoint: "http://collector", "OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, true, "OTEL_EXPORTER_OTLP_PROTOCOL must be http/protobuf"},
		{map[string]string{"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, false, ""},
		{map[string]string{otelExporter: "otlp", "OTEL_EXPORTER_OTLP_HEADERS": "hush"}, true, "OTEL_EXPORTER_OTLP_HEADERS must be name=value"},
		{map[string]string{otelExporter: "otlp", "OTEL_EXPORTER_OTLP_HEADERS": "a=hush%zz"}, true, "OTEL_EXPORTER_OTLP_HEADERS must be name=value"},
		{map[string]string{otelExporter: "otlp", "OTEL_EXPORTER_OTLP_TIMEOUT": "10s"}, true, "OTEL_EXPORTER_OTLP_TIMEOUT must be a number of milliseconds"},
		{map[string]string{otelExporter: "otlp", "OTEL_EXPORTER_OTLP_CERTIFICATE": "no such file"}, true, "OTEL_EXPORTER_OTLP_CERTIFICATE must be a file"},
		{map[string]string{otelExporter: "otlp", "OTEL_EXPORTER_OTLP_CLIENT_KEY": "no such file"}, true, "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and its key"},
	} {
		t.Run("", func(t *testing.T) {
			for _, e := range os.Environ() {
				if name, _, _ := strings.Cut(e, "="); strings.HasPrefix(name, "OTEL_") {
					t.Setenv(name, "")
				}
			}
			for name, value := range c.env {
				t.Setenv(name, value)
			}
			require.Equal(t, c.on, isTracingEnabled(), c.env)
			err := IgnoredVariables()
			if c.ignored == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, c.ignored)
			require.NotContains(t, err.Error(), "hush")
			client, _ := newOTLPClient()
			require.NotNil(t, client.client, "it works without what is ignored")
		})
	}
}

// TestOTLPVariables: the client is configured by the variables for traces, or else by those
// for all signals.
func TestOTLPVariables(t *testing.T) {
	t.Setenv(otlpEndpoint, "https://collector/base/")
	t.Setenv("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20aA==, x-tenant = a ,")
	t.Setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "1500")
	o, err := newOTLPClient()
	require.NoError(t, err)
	require.Equal(t, "https://collector/base/v1/traces", o.url)
	require.Equal(t, http.Header{"Authorization": {"Basic aA=="}, "X-Tenant": {"a"}, "Content-Type": {"application/x-protobuf"}}, o.header)
	require.Equal(t, 1500*time.Millisecond, o.client.Timeout)
	t.Setenv(otlpTraces, "http://other/as/it/is")
	t.Setenv("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "x-tenant=b")
	o, err = newOTLPClient()
	require.NoError(t, err)
	require.Equal(t, "http://other/as/it/is", o.url)
	require.Equal(t, http.Header{"X-Tenant": {"b"}, "Content-Type": {"application/x-protobuf"}}, o.header)
}

// TestOTLPRefused: an answer other than success is an error, and a redirect is
// not followed, with the headers, to somewhere else.
func TestOTLPRefused(t *testing.T) {
	for _, status := range []int{http.StatusTemporaryRedirect, http.StatusUnauthorized, http.StatusServiceUnavailable} {
		collector := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Location", "/elsewhere")
			if r.URL.Path == "/v1/traces" {
				w.WriteHeader(status)
			}
		}))
		t.Setenv(otlpEndpoint, collector.URL)
		o, err := newOTLPClient()
		require.NoError(t, err)
		require.ErrorContains(t, o.UploadTraces(t.Context(), nil), fmt.Sprint("the collector answers ", status))
		require.NoError(t, o.Stop(t.Context()))
		collector.Close()
	}
}

// TestOTLPErrorWithoutURL: the log line about an unreachable collector omits its URL, which
// may hold secrets.
func TestOTLPErrorWithoutURL(t *testing.T) {
	collector := httptest.NewServer(nil)
	collector.Close()
	t.Setenv(otlpEndpoint, strings.Replace(collector.URL, "://", "://hush@", 1)+"/hush?key=hush")
	o, err := newOTLPClient()
	require.NoError(t, err)
	err = o.UploadTraces(t.Context(), nil)
	require.Error(t, err)
	require.NotContains(t, err.Error(), "hush")
}
