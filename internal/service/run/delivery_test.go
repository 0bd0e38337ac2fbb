package run

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/targetfile"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
)

// warningsOfRun runs a configuration once, and returns the warnings in its log.
func warningsOfRun(t *testing.T, c *Config) string {
	t.Helper()
	var log strings.Builder
	r, err := Open(t.Context(), c, Options{Once: true, Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	require.NoError(t, err)
	_, err = r.Once(testkit.Limited(t))
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return log.String()
}

func TestStartWarnsOfEventsThatItLeavesOut(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emit("1", "OrderPlaced", "1")
	a.emit("2", "OrderPaid", "2")
	for range 2 {
		require.NotContains(t, warningsOfRun(t, a.config("deliver: { mail: { pull: true, types: [OrderPlaced, OrderPaid] } }\n")), "leave out")
	}
	require.Contains(t, warningsOfRun(t, a.config("deliver: { mail: { pull: true, types: OrderPaid } }\n")), "the new types of mail leave out 1 waiting event")
}

func TestLostSigningSecretIsReported(t *testing.T) {
	t.Parallel()
	c := newApp(t).config("deliver: { crm: { webhook: " + newReceiver(t).url + " } }\n")
	file := targetfile.Path(c.Dir, targetfile.Secret, "crm")
	for range 2 {
		require.NotContains(t, warningsOfRun(t, c), "signing secret")
	}
	require.NoError(t, os.Remove(file))
	require.Contains(t, warningsOfRun(t, c), "so it has a new one")

	s := launch(t, c)
	require.Empty(t, s.fileReasons()(t.Context()))
	require.NoError(t, os.Remove(file))
	require.Contains(t, fmt.Sprint(s.fileReasons()(t.Context())), "no longer has the signing secret")
	_, err := webhook.MadeSecret(c.Dir, "crm") // as `outlog secret` does
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(s.fileReasons()(t.Context())), "no longer has the signing secret")
}
