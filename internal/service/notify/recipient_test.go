package notify

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
)

// TestParse: a target is a webhook that keeps to the rules for addresses, or a command that
// is there.
func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"": "give an http or https URL", "no-such-program-here": "neither", "http://example.com/x": "plain http",
		"https://me:secret@example.com/": "not allowed in the URL", "ftp://example.com": "typing errors",
		"htps://example.com/secret": "typing errors", "https://example.com/%secret": "typing errors", "example.com/secret": "neither",
		"http://ntfy.shop/x":       "use https; for a receiver on a private network, use its IP address",
		"https://example.com/hook": "", "go version": "",
	} {
		to, err := ParseRecipient(text, webhook.NewSecret(), deliver.Spec{})
		if want == "" {
			require.NoError(t, err)
			require.NotContains(t, to.Name, "hook", "the path may be a secret")
			continue
		}
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "secret")
	}
}

// TestTargets: a webhook and a command get the same document, which the webhook can verify.
func TestTargets(t *testing.T) {
	got := make(chan *http.Request, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(bytes.NewReader(body))
		got <- r
	}))
	defer server.Close()
	d := Document{JSON: []byte(`{"well":true}`), Text: "text"}
	hook, err := ParseRecipient(server.URL+"/hook", webhook.NewSecret(), deliver.Spec{})
	require.NoError(t, err)
	require.NoError(t, hook.Send(t.Context(), d))
	r := testkit.Receive(t, got)
	body, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	require.Equal(t, string(d.JSON), string(body))
	require.Regexp(t, "^v1,", r.Header.Get("Webhook-Signature"))

	file := filepath.Join(t.TempDir(), "message")
	command, err := ParseRecipient("tee "+file, webhook.Secret{}, deliver.Spec{})
	if err != nil {
		t.Skip("no tee here")
	}
	require.NoError(t, command.Send(t.Context(), d))
	written, err := os.ReadFile(file)
	require.NoError(t, err)
	require.JSONEq(t, string(d.JSON), string(written))
}
