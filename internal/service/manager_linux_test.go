package service

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestWatchdogIsFedOnlyDuringProgress: of three checks, only the second finds no hang.
func TestWatchdogIsFedOnlyDuringProgress(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "s")
	manager, err := net.ListenPacket("unixgram", socket)
	require.NoError(t, err)
	defer manager.Close()
	t.Setenv("NOTIFY_SOCKET", socket)
	t.Setenv("WATCHDOG_USEC", "4000")
	t.Setenv("WATCHDOG_PID", "")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	checks, log := 0, slog.New(slog.DiscardHandler)
	feedWatchdog(ctx, log, func(time.Time) string {
		if checks++; checks == 3 {
			cancel()
		}
		return map[bool]string{false: "the import hangs"}[checks == 2]
	})
	notifyManager(log, stateStopping)
	for _, want := range []string{stateAlive, stateStopping} {
		state := make([]byte, 100)
		n, _, err := manager.ReadFrom(state)
		require.NoError(t, err)
		require.Equal(t, want, string(state[:n]))
	}
}
