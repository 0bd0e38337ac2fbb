package alarms

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/command"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/health/notify"
	"outlog/internal/run/settings"
	"outlog/node"
)

// configOf returns the settings of an outlog.yaml.
func configOf(t *testing.T, format string, args ...any) *settings.Config {
	t.Helper()
	file := filepath.Join(t.TempDir(), "outlog.yaml")
	require.NoError(t, os.WriteFile(file, fmt.Appendf(nil, format, args...), 0o600))
	c, err := settings.Load(settings.Input{Service: settings.Run, File: file})
	require.NoError(t, err)
	return c
}

// receivedRequest is a request with its body.
type receivedRequest struct {
	*http.Request
	body string
}

// recordingHandler returns a handler that accepts every request, and the requests.
func recordingHandler() (http.Handler, <-chan receivedRequest) {
	got := make(chan receivedRequest, 10)
	return http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		got <- receivedRequest{r, string(body)}
	}), got
}

var allClear = notify.Document{JSON: []byte(`{"ok":true}`), Message: notify.Message{Text: "All is OK."}}

func TestWebhookGetsTheSignedDocument(t *testing.T) {
	handler, got := recordingHandler()
	server := httptest.NewServer(handler)
	defer server.Close()
	to := NewRecipient(configOf(t, "notify: %s/hook", server.URL), webhook.NewSecret())
	require.True(t, to.Signs)
	require.Equal(t, server.Listener.Addr().String(), to.Name, "the path may be a secret")
	require.NoError(t, to.Send(t.Context(), allClear))
	r := testkit.Receive(t, got)
	require.Equal(t, string(allClear.JSON), r.body)
	require.Regexp(t, "^v1,", r.Header.Get("Webhook-Signature"))
}

func TestCommandGetsTheDocumentAndItsText(t *testing.T) {
	testkit.NeedsPrograms(t, "sh", "cat")
	c := configOf(t, `notify: [sh, -c, 'cat > got; echo "$EVENT_TEXT" >> got']`)
	to := NewRecipient(c, webhook.Secret{})
	require.False(t, to.Signs)
	require.NoError(t, to.Send(t.Context(), allClear))
	written, err := os.ReadFile(filepath.Join(filepath.Dir(c.File), "got"))
	require.NoError(t, err)
	require.Equal(t, "{\"ok\":true}\nAll is OK.\n", string(written))
}

func TestErrorsOfExpressions(t *testing.T) {
	for setting, want := range map[string]error{"notify_when: .alarm": notify.ErrSkipped, "notify_when: error": notify.ErrWhen, "notify_body: error": notify.ErrBody} {
		to := NewRecipient(configOf(t, "notify: go version\n%s", setting), webhook.Secret{})
		require.ErrorIs(t, to.Send(t.Context(), allClear), want, setting)
	}
}

var goVersion = &command.Command{Args: []string{"go", "version"}}

// TestSkippedAlarmIsNotSent: an alarm that notify_when drops is offered once, and again after a restart.
func TestSkippedAlarmIsNotSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for range 2 {
			to := NewRecipient(&settings.Config{Notify: goVersion, NotifyWhen: ".alarms"}, webhook.Secret{})
			n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			n.AddReasons(func(context.Context) []node.Reason {
				return []node.Reason{{Component: "source app.db", Symptom: health.SymptomFileNotRead, Severity: health.Problem, NotReady: true}}
			})
			var log testkit.Lines
			var parts sync.WaitGroup
			ctx, stop := context.WithTimeout(t.Context(), 2*time.Minute)
			parts.Go(func() { require.NoError(t, n.Run(ctx)) })
			notify.Run(ctx, n.Engine(), to, notify.Options{Logger: log.Logger()})
			stop()
			parts.Wait()
			require.NoError(t, n.Close())
			require.Zero(t, log.With("notification sent"))
			require.Equal(t, 1, log.With("notification skipped"))
		}
	})
}
