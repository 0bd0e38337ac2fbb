package target_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/engine/dispatch"
	"outlog/target"
)

type transportFunc func(*http.Request) (*http.Response, error)

func (f transportFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func verdictOf(err error) dispatch.Verdict {
	result, _ := dispatch.ResultOfError(err, "")
	return result.Verdict
}

func TestCall(t *testing.T) {
	const key = "sk_live_0123456789"
	receipt := "\uFEFF " + strings.Repeat("é", 100_000) + key + "\n"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Webhook-Id") {
		case "paid":
			_, _ = io.WriteString(w, receipt)
		case "declined":
			http.Error(w, "card 4242 is declined", http.StatusPaymentRequired)
		case "large":
			_, _ = io.WriteString(w, strings.Repeat("x", 1<<20+1))
		case "cut":
			w.Header().Set("Content-Length", "100")
		case "moved":
			http.Redirect(w, r, "/elsewhere", http.StatusTemporaryRedirect)
		}
	}))
	defer server.Close()

	for name, transport := range map[string]http.RoundTripper{"outlog's connections": nil, "Transport": server.Client().Transport} {
		provider := target.Webhook{URL: server.URL, Transport: transport, Headers: map[string]string{"Authorization": key}}

		t.Run(name+": returns the body unchanged", func(t *testing.T) {
			response, err := provider.Call(t.Context(), "paid", 500)

			require.NoError(t, err)
			require.Equal(t, http.StatusOK, response.Status)
			require.True(t, response.Text == receipt)
		})

		t.Run(name+": returns a failure's response, and an error without it", func(t *testing.T) {
			response, err := provider.Call(t.Context(), "declined", 500)

			require.Equal(t, consumer.Response{Status: http.StatusPaymentRequired, Text: "card 4242 is declined\n"}, response)
			require.EqualError(t, err, "answered 402 Payment Required")
		})

		t.Run(name+": fails without the whole body, unlike Post", func(t *testing.T) {
			for id, want := range map[string]string{"large": "larger than 1 MiB", "cut": "cut off"} {
				_, err := provider.Call(t.Context(), id, 500)

				require.ErrorContains(t, err, want)
				require.NoError(t, provider.Post(t.Context(), id, 500))
			}
		})

		t.Run(name+": follows no redirect", func(t *testing.T) {
			response, err := provider.Call(t.Context(), "moved", 500)

			require.Error(t, err)
			require.Equal(t, http.StatusTemporaryRedirect, response.Status)
		})
	}
}

func TestTransport(t *testing.T) {
	t.Run("its failures quote neither path nor query", func(t *testing.T) {
		for name, transport := range map[string]transportFunc{
			"error":       func(r *http.Request) (*http.Response, error) { return nil, fmt.Errorf("%s has failed", r.URL) },
			"panic":       func(r *http.Request) (*http.Response, error) { panic(r.URL.RequestURI()) },
			"nil pointer": func(*http.Request) (*http.Response, error) { return nil, (*url.Error)(nil) },
			"nothing":     func(*http.Request) (*http.Response, error) { return nil, nil },
		} {
			provider := target.Webhook{URL: "https://provider.invalid/s3cret?key=s3cret", Transport: transport}

			response, err := provider.Call(t.Context(), "id", 500)

			require.Zero(t, response.Status, name)
			require.Equal(t, dispatch.Failed, verdictOf(err), name)
			require.NotContains(t, err.Error(), "s3cret", name)
		}
	})

	t.Run("a failure before a connection is an outage", func(t *testing.T) {
		server := httptest.NewServer(nil)
		server.Close()

		err := target.Webhook{URL: server.URL, Transport: &http.Transport{}}.Post(t.Context(), "id", 500)

		require.Equal(t, dispatch.Outage, verdictOf(err))
	})

	t.Run("is refused together with Allow", func(t *testing.T) {
		unused := transportFunc(func(*http.Request) (*http.Response, error) { return nil, context.Canceled })
		provider := target.Webhook{URL: "https://provider.invalid", Transport: unused, Allow: []string{"10.0.0.0/8"}}

		require.ErrorContains(t, provider.Post(t.Context(), "id", 500), "Allow")
	})
}

func TestPostLetsAVirtualClockRun(t *testing.T) {
	closesConnection := make(chan bool, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { closesConnection <- r.Close }))
	defer server.Close()

	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, target.Webhook{URL: server.URL}.Post(t.Context(), "id", 500))
		require.True(t, <-closesConnection, "an idle connection would stop the clock")

		time.Sleep(time.Hour)
	})
}
