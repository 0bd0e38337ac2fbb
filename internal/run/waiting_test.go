package run

import (
	"context"
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/base/web"
	"outlog/internal/dev/healthtest"
	"outlog/internal/health"
	"outlog/internal/run/settings"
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
	a.Read = func() (*Config, error) { return a.config, nil }
	a.reason = "the log is damaged"
	after := func(waited time.Duration) int {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		a.untilChildExit = ctx
		a.nextAlarmAt = a.nextAlarmAt.Add(-waited)
		if _, owned, _ := platform.OwnerOf(node.DatabasePath(a.config.Dir)); owned {
			time.AfterFunc(time.Second, cancel)
		}
		a.sleepUntilRetry(0, false)
		return len(got)
	}

	require.NoError(t, os.Mkdir(a.config.Dir, 0o700))
	other, err := platform.Own(node.DatabasePath(a.config.Dir))
	require.NoError(t, err)
	require.NoError(t, other.SetAddress("127.0.0.1:1"))
	a.resetOutageClock(time.Now())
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
		r, err := Open(t.Context(), c, Options{Application: &Application{untilStopSignal: t.Context()}, Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		defer r.Close()
		require.NoError(t, r.beginSources(t.Context()))
		stopped, stop := context.WithCancel(t.Context())
		stop()
		r.trackMigrationWait(stopped)
		return slices.ContainsFunc(healthtest.Reasons(t, r.node), health.FileExpected.Is)
	}
	require.True(t, start())
	require.Positive(t, readMigrationWait(c.Dir))
	require.NoError(t, writeJSON(migrationWaitPath(c.Dir), migrationWait{migrationGracePeriod}))
	require.False(t, start())
	a.exec(`ALTER TABLE later RENAME TO outbox`)
	start()
	require.Zero(t, readMigrationWait(c.Dir))
}

func TestRestoreIsPendingUntilTheCopyIsComplete(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	write := func(name, content string) {
		require.NoError(t, os.MkdirAll(dir, 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	var w restoreWatch
	now := time.Now()
	pendingAfter := func(d time.Duration) bool {
		w.poll(dir, now)
		now = now.Add(d)
		w.poll(dir, now)
		return w.pending
	}

	require.False(t, pendingAfter(0), "a first start")
	write("outlog.db.lock", "")
	require.False(t, pendingAfter(0))
	require.NoError(t, os.RemoveAll(dir))
	require.True(t, pendingAfter(time.Hour))
	write("settings.json", "{}")
	require.True(t, pendingAfter(time.Hour))
	for _, copied := range []string{"a", "ab", "abc"} {
		write("outlog.db", copied)
		require.True(t, pendingAfter(2*time.Second))
	}
	require.False(t, pendingAfter(2*time.Second))
}

func TestWaitingIsCriticalUnlessAnotherOutlogDelivers(t *testing.T) {
	dir := t.TempDir()
	note, err := waitStatus{Reason: "the port is taken"}.publish(dir)
	require.NoError(t, err)
	require.Equal(t, health.Critical, WhyWaiting(dir).Level())

	other, err := platform.Own(node.DatabasePath(dir))
	require.NoError(t, err)
	defer other.Release()
	require.NoError(t, other.SetAddress("127.0.0.1:1"))
	require.Equal(t, health.OK, WhyWaiting(dir).Level())

	require.NoError(t, note.Close()) // A kill leaves the file.
	require.Nil(t, WhyWaiting(dir))
}

func TestChildKeepsItsOwnSocketIfTheDefaultPortIsTaken(t *testing.T) {
	taken, err := net.Listen("tcp", anyFreePort)
	require.NoError(t, err)
	c, err := Load(settings.Input{Flags: map[string][]string{"dir": {t.TempDir()}}})
	require.NoError(t, err)
	c.Access.Addr = taken.Addr().String() // It stands for the default.
	a := &Application{config: c, Log: slog.New(slog.DiscardHandler)}
	a.port = web.NewPort(http.NotFoundHandler(), a.Log)
	defer a.port.Close()
	start := func() string {
		ln, err := a.listen("", "")
		require.NoError(t, err)
		return ln.Addr().String()
	}

	predecessor, err := waitStatus{Address: c.Access.Addr}.publish(c.Dir)
	require.NoError(t, err)
	_, err = a.listen("", "")
	require.Error(t, err, "it waits for the port of a predecessor")
	withdrawWaitStatus(predecessor)

	a.childAddress = start()
	require.NotEqual(t, c.Access.Addr, a.childAddress)
	require.NoError(t, taken.Close())
	require.Equal(t, c.Access.Addr, start())

	c.Access.Addr = anyFreePort // The file was edited.
	start()
	conn, err := net.Dial("tcp", a.childAddress)
	require.NoError(t, err)
	require.NoError(t, conn.Close())
}
