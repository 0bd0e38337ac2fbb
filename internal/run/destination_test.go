package run

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
)

func TestExpiringCertificateOfHeartbeatIsReported(t *testing.T) {
	ca, _ := testkit.SelfSigned(t, "monitor") // valid for an hour
	c := newApp(t).config("heartbeat: { webhook: 'https://127.0.0.1:1', ca: '" + ca + "' }\n")
	require.Contains(t, fmt.Sprint(c.Warnings), "heartbeat.ca: the certificate")
	r, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer r.Close()
	require.Contains(t, fmt.Sprint(healthtest.Reasons(t, r.node)), "heartbeat.ca: the certificate")
}
