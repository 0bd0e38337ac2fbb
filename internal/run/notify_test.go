package run

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/store"
)

// message is what these tests read of a notification.
type message struct {
	Text, Summary string
	Alarm         bool
}

// TestLastAlarm: a service whose data directory is deleted sends one alarm, which does not call the events safe.
func TestLastAlarm(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows does not delete open files")
	}
	t.Parallel()
	got := make(chan message, 10)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		var m message
		_ = json.NewDecoder(r.Body).Decode(&m)
		got <- m
	}))
	defer server.Close()
	c := newApp(t).config("notify: " + server.URL + "\ndeliver: { crm: { pull: true } }\n")
	r, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer r.Close()
	err = r.Run(t.Context(), func(string) error { return os.Rename(c.Dir, c.Dir+".gone") })
	require.ErrorIs(t, err, store.ErrReplaced)
	require.Len(t, got, 1)
	m := <-got
	require.True(t, m.Alarm)
	require.Equal(t, "The database file is gone.", m.Summary)
	require.Contains(t, m.Text, "outlog has stopped delivering.")
	require.NoDirExists(t, c.Dir)
}

// TestNewLogOwesAnAllClearAfterARecovery, because only the old log knew of the alarm.
func TestNewLogOwesAnAllClearAfterARecovery(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer server.Close()
	c := newApp(t).config("notify: " + server.URL + "\n")
	require.NoError(t, AllowNewLog(c.Dir, ""))
	r, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	defer r.Close()

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	require.NoError(t, r.Run(ctx, func(string) error {
		defer stop()
		require.Eventually(t, func() bool {
			saved, _, _ := health.ReadSavedState(ctx, r.node.Store().Reader())
			return len(saved.Notified) > 0
		}, testkit.Limit, 100*time.Millisecond)
		return nil
	}))
}

func TestNotifyWhenIsLinted(t *testing.T) {
	a := newApp(t)
	for when, want := range map[string]string{
		".alarms": "it reads .alarms, which notifications", ".wel | not": "it reads .wel,", "any(.health[]; .notready)": "it reads .notready,",
		".well": "passes no sample alarm", ".summary | tonumber": "passes no sample alarm",
		".alarm # only": "", ".well | not": "", ".test | not": "", "any(.health[]; .lasting or .not_ready)": "", `.summary | test("crm")`: "",
	} {
		c := a.config("notify_when: '" + when + "'\ndeliver:\n  crm: { pull: true }\n")
		if want == "" {
			require.Empty(t, c.Warnings, when)
			continue
		}
		require.Len(t, c.Warnings, 1, when)
		require.Contains(t, c.Warnings[0], want)
	}
}

func TestHealthLimitsOfTargets(t *testing.T) {
	c := newApp(t).config("deliver:\n  a: { pull: true, max_delay: 1d }\n  b: { pull: true }\n  c: { command: [go], max_delay: 1h }\n")
	require.Equal(t, []health.Limit{{MaxDelay: 24 * time.Hour, Patient: true}, {MaxDelay: 15 * time.Minute}, {MaxDelay: time.Hour}}, []health.Limit{c.HealthLimit("a"), c.HealthLimit("b"), c.HealthLimit("c")})
}
