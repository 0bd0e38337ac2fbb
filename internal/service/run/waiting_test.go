package run

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// TestAlarmWhileWaiting: one after five minutes, repeated only if it has failed, and none while another outlog delivers.
func TestAlarmWhileWaiting(t *testing.T) {
	t.Parallel()
	got, statuses := make(chan message, 10), make(chan int, 10)
	recipient := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m message
		_ = json.NewDecoder(r.Body).Decode(&m)
		got <- m
		w.WriteHeader(<-statuses)
	}))
	defer recipient.Close()
	statuses <- http.StatusBadGateway
	statuses <- http.StatusOK
	a := &Application{config: newApp(t).config("notify: " + recipient.URL + "\n"), Log: slog.New(slog.DiscardHandler)}
	a.reason = "the log is damaged"
	after := func(waited time.Duration) int {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		a.running = ctx
		a.alarmAt = a.alarmAt.Add(-waited)
		if _, owned, _ := platform.OwnerOf(node.DatabasePath(a.config.Dir)); owned {
			time.AfterFunc(time.Second, cancel)
		}
		a.rest(0, false)
		return len(got)
	}

	require.NoError(t, os.Mkdir(a.config.Dir, 0o700))
	other, err := platform.Own(node.DatabasePath(a.config.Dir))
	require.NoError(t, err)
	require.NoError(t, other.SetAddress("127.0.0.1:1"))
	a.delaySince(time.Now())
	require.Zero(t, after(time.Hour))
	require.NoError(t, other.Release())

	require.Zero(t, after(4*time.Minute))
	require.Equal(t, 1, after(time.Minute))
	require.Equal(t, 1, after(0))
	require.Equal(t, 2, after(time.Minute))
	require.Equal(t, 2, after(time.Hour))
	m := <-got
	require.True(t, m.Alarm)
	require.Contains(t, m.Text, "the log is damaged")
}

// TestMigrationTimeOutlastsARestart, and begins again once the table has appeared.
func TestMigrationTimeOutlastsARestart(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.exec(`ALTER TABLE outbox RENAME TO later`)
	c := a.config("")
	start := func() (expected bool) {
		r, err := Open(t.Context(), c, Options{Application: &Application{}, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer r.Close()
		require.NoError(t, r.beginSources(t.Context()))
		stopped, stop := context.WithCancel(t.Context())
		stop()
		r.recordAwaited(stopped)
		return slices.ContainsFunc(r.node.Health(t.Context()), health.FileExpected.Is)
	}
	require.True(t, start())
	require.Positive(t, readAwaited(c.Dir))
	require.NoError(t, writeJSON(awaitedPath(c.Dir), awaited{migrationTime}))
	require.False(t, start())
	a.exec(`ALTER TABLE later RENAME TO outbox`)
	start()
	require.Zero(t, readAwaited(c.Dir))
}
