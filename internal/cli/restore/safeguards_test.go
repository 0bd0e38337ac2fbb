package restore

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run"
)

func (m machine) logPath() string {
	config, _ := run.Read(m.path(run.FileName))
	return filepath.Join(config.Dir, backups.LogName)
}

// serveUntil runs outlog until a query of its log returns a number other than zero.
func (m machine) serveUntil(t *testing.T, query string) {
	t.Helper()
	require.NoError(t, m.serve(func() bool {
		count, _ := queryInt(t.Context(), m.logPath(), query)
		return count != 0
	}))
}

// backUpAgain replaces the backups by one of the present state.
func (m machine) backUpAgain(t *testing.T) {
	t.Helper()
	m.remove(t, "backups")
	require.NoError(t, os.Mkdir(m.path("backups"), 0o700))
	require.NoError(t, m.serve(func() bool { return len(m.glob(t, "backups/2*")) > 0 }))
}

func TestBackupOfAnotherApplicationIsRefused(t *testing.T) {
	blog := newShop(t)
	shop := newShop(t) // Its log begins after the blog's backup.

	_, err := shop.restore(Options{Source: blog.path("backups"), App: Keep})

	require.ErrorContains(t, err, "but of "+blog.logPath())
}

func TestUndoOfARestoreOverANewLog(t *testing.T) {
	testkit.OnlyInCI(t)
	m := newShop(t)
	backup := m.record().Last.Path
	m.remove(t, "app.db.outlog")
	require.NoError(t, m.backUp())
	newLogID := query(t, m.logPath(), `SELECT log_id FROM outlog_meta`)
	_, err := m.restore(Options{Source: backup, App: Keep})
	require.NoError(t, err)

	_, err = m.restore(Options{Source: m.glob(t, "app.db.outlog/*.before-restore-*/outlog.db")[0]})

	require.NoError(t, err)
	require.Equal(t, newLogID, query(t, m.logPath(), `SELECT log_id FROM outlog_meta`))
}

func TestFileFromAReplicaIsPrivate(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no modes")
	}
	m := newMachine(t, defaultSettings)
	require.NoError(t, m.placeOrder("copy.db", "tea"))
	require.NoError(t, os.Chmod(m.path("copy.db"), 0o644))

	_, err := m.restore(Options{Source: m.path("copy.db")})

	require.NoError(t, err)
	info, err := os.Stat(m.path("app.db"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode())
}

func TestDanglingLinkToTheDataDirectory(t *testing.T) {
	testkit.OnlyInCI(t)
	m := newShop(t)
	m.remove(t, "app.db.outlog")
	if err := os.Symlink(m.path("disk", "log"), m.path("app.db.outlog")); err != nil {
		t.Skip("this user may not create links")
	}

	_, err := m.restore(Options{App: Keep})

	require.ErrorContains(t, err, "mount its disk")
}

func TestMissingTenant(t *testing.T) {
	testkit.OnlyInCI(t)
	newMachineWithoutAcme := func(t *testing.T) machine {
		m := newMachine(t, "database: tenants/*.db\ndir: log\nhttp: 127.0.0.1:0\nbackups: { dir: backups }")
		require.NoError(t, m.placeOrder("tenants/acme.db", "tea"))
		require.NoError(t, m.placeOrder("tenants/bolt.db", "coffee"))
		m.serveUntil(t, `SELECT count(*) = 2 FROM outbox`)
		m.backUpAgain(t)
		m.remove(t, "tenants/acme.db")
		return m
	}

	t.Run("stays missing with --app keep", func(t *testing.T) {
		m := newMachineWithoutAcme(t)

		out, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.NoFileExists(t, m.path("tenants/acme.db"))
		require.Regexp(t, "To get it back, run `outlog restore .*1-acme.db", out)
	})

	t.Run("returns with --app replace", func(t *testing.T) {
		m := newMachineWithoutAcme(t)

		_, err := m.restore(Options{App: Replace})

		require.NoError(t, err)
		require.Equal(t, []string{"tea"}, ordersIn(t, m.path("tenants/acme.db")))
	})

	t.Run("stops no backup, which names it", func(t *testing.T) {
		m := newMachineWithoutAcme(t)
		m.backUpAgain(t)

		out, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.Contains(t, out, "LACKS these tenants, whose files were missing: acme")
	})
}

func TestRehearsalIsPaused(t *testing.T) {
	original := newShop(t)
	original.backUpAgain(t)
	pausedAfterRestore := func() []string {
		m := newMachine(t, defaultSettings)
		_, err := m.restore(Options{Source: original.path("backups")})
		require.NoError(t, err)
		return query(t, m.logPath(), `SELECT name FROM outlog_consumers WHERE paused`)
	}

	require.Equal(t, []string{"crm"}, pausedAfterRestore())

	original.remove(t, "app.db.outlog")
	require.Empty(t, pausedAfterRestore(), "a log that has moved")
}

func TestDelayedEventWhoseRowIsGone(t *testing.T) {
	testkit.OnlyInCI(t)
	// The backup has reminders for the orders 1 and 2. The first has been cancelled since, and its row deleted.
	newReminders := func(t *testing.T, moreSettings string) machine {
		m := newMachine(t, strings.Replace(defaultSettings, "Never", "Remind", 1)+moreSettings)
		headers := fmt.Sprintf(`{"not_before": %q}`, time.Now().Add(24*time.Hour).UTC().Format(time.RFC3339))
		execIn(t, m.path("app.db"), appSchema+`ALTER TABLE outbox ADD headers;
			INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers)
			VALUES ('order', 1, 'Remind', '{}', '`+headers+`'), ('order', 2, 'Remind', '{}', '`+headers+`')`)
		m.serveUntil(t, `SELECT count(*) = 2 FROM outlog_timers`)
		m.backUpAgain(t)

		require.NoError(t, m.placeOrder("app.db", "tea"))
		execIn(t, m.path("app.db"), `DELETE FROM outbox WHERE id = 1`)
		return m
	}
	const waitingOrders = `SELECT aggregate_id FROM outlog_timers WHERE cancelled_at IS NULL ORDER BY id`

	t.Run("is discarded and listed if the file stays", func(t *testing.T) {
		m := newReminders(t, "")

		out, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.Contains(t, out, "Remind of order 1, due at")
		require.NotContains(t, out, "order 2")
		m.serveUntil(t, `SELECT count(*) = 1 FROM outbox`)
		require.Equal(t, []string{"2"}, query(t, m.logPath(), waitingOrders))
	})

	t.Run("waits if the file goes back too", func(t *testing.T) {
		m := newReminders(t, "")

		_, err := m.restore(Options{App: Replace})

		require.NoError(t, err)
		require.Equal(t, []string{"1", "2"}, query(t, m.logPath(), waitingOrders))
	})

	t.Run("waits if the application deletes the rows", func(t *testing.T) {
		m := newReminders(t, "remove_rows: false")

		_, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.Equal(t, []string{"1", "2"}, query(t, m.logPath(), waitingOrders))
	})
}

func TestReceiversLearnWhatARestoreTakesBack(t *testing.T) {
	m := newMachine(t, defaultSettings+"capture: { prices: { columns: all } }")
	execIn(t, m.path("app.db"), appSchema+`CREATE TABLE prices (id INTEGER PRIMARY KEY, cents); INSERT INTO prices VALUES (1, 990)`)
	m.serveUntil(t, `SELECT count(*) FROM capture_tables WHERE first_scan = 'done'`)
	m.backUpAgain(t)
	execIn(t, m.path("app.db"), `UPDATE prices SET cents = 0`)
	m.serveUntil(t, `SELECT count(*) FROM outbox`)

	_, err := m.restore(Options{App: Replace})
	require.NoError(t, err)
	m.serveUntil(t, `SELECT count(*) FROM outbox`)

	const changes = `SELECT json_extract(CAST(payload AS TEXT), '$.before.cents', '$.after.cents') FROM outbox`
	require.Equal(t, []string{"[0,990]"}, query(t, m.logPath(), changes))
}

func TestUndoOfATenantsRestore(t *testing.T) {
	m := newMachine(t, "database: [app.db, tenants/*/app.db]\ndir: log\nhttp: 127.0.0.1:0\nbackups: { dir: backups }")
	require.NoError(t, m.placeOrder("app.db", "main"))
	require.NoError(t, m.placeOrder("tenants/acme/app.db", "tea"))
	require.NoError(t, m.backUp())
	require.NoError(t, m.placeOrder("tenants/acme/app.db", "coffee"))
	_, err := m.restore(Options{Source: m.glob(t, "backups/*/2-app.db")[0], App: Replace})
	require.NoError(t, err)
	require.Equal(t, []string{"tea"}, ordersIn(t, m.path("tenants/acme/app.db")))

	_, err = m.restore(Options{Source: m.glob(t, "tenants/acme/.app.db.before-restore-*/app.db")[0], App: Replace})

	require.NoError(t, err)
	require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, m.path("tenants/acme/app.db")))
	require.Equal(t, []string{"main"}, ordersIn(t, m.path("app.db")))
}
