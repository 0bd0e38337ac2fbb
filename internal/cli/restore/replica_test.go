//go:build unix

package restore

import (
	"database/sql"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run"
	"outlog/node"
	_ "outlog/replica"
)

// replicatedShop is a machine whose replica has the order "tea" in each of two files.
type replicatedShop struct {
	machine
	bucket, address, settings string
}

func newReplicatedShop(t *testing.T) replicatedShop {
	s := replicatedShop{bucket: t.TempDir()}
	s.address = "file://" + s.bucket
	s.settings = "database: [app.db, eu/shop.db]\ndir: data\nreplica: '" + s.address + "'\n" +
		`deliver: { crm: { webhook: "http://127.0.0.1:9/", types: Never } }`
	s.machine = newMachine(t, s.settings)

	require.NoError(t, s.placeOrder("app.db", "tea"))
	require.NoError(t, s.placeOrder("eu/shop.db", "tea"))
	require.NoError(t, s.runOnce(t))
	return s
}

// runOnce runs `outlog run --once`, which uploads before it ends.
func (m machine) runOnce(t *testing.T) error {
	config, err := run.Read(m.path(run.FileName))
	require.NoError(t, err)
	service, err := run.Open(t.Context(), config, run.Options{Once: true, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return err
	}

	summary, err := service.Once(t.Context())
	err = errors.Join(err, summary.ReplicaError, service.Close())
	awaitClosed(node.DatabasePath(config.Dir))
	return err
}

func (s replicatedShop) claims(t *testing.T) []string {
	return machine(s.bucket).glob(t, "claims/ltx/0/*")
}

func TestRestoreOfAReplica(t *testing.T) {
	old := newReplicatedShop(t)
	m := newMachine(t, old.settings)
	require.NoError(t, os.Mkdir(m.path("eu"), 0o700))
	require.ErrorIs(t, m.runOnce(t), node.ErrReplicaTaken, "an empty volume")
	require.NoError(t, os.Mkdir(m.path("data", ".outlog.db.download"), 0o700))
	require.NoError(t, os.WriteFile(m.path("data", ".outlog.db.download", "log"), []byte("of a killed restore"), 0o600))

	out, err := m.restore(Options{Source: old.address, Replica: ReplicaOptions{IfMissing: true}})

	require.NoError(t, err, out)
	require.Equal(t, []string{"tea"}, ordersIn(t, m.path("app.db")))
	require.Equal(t, []string{"tea"}, ordersIn(t, m.path("eu", "shop.db")))
	require.NoDirExists(t, m.path("data", ".outlog.db.download"))
	require.NoError(t, m.runOnce(t))
	require.ErrorIs(t, old.runOnce(t), node.ErrReplicaTaken)
}

func TestRefusalsPrecedeTheClaim(t *testing.T) {
	old := newReplicatedShop(t)
	cases := []struct {
		name      string
		prepare   func(t *testing.T, m machine, opts *Options)
		wantError string
	}{
		{
			name:      "the user declines",
			prepare:   func(_ *testing.T, _ machine, opts *Options) { opts.Confirm = func() bool { return false } },
			wantError: errDeclined.Error(),
		},
		{
			name:      "an application's file exists",
			prepare:   func(t *testing.T, m machine, _ *Options) { require.NoError(t, m.placeOrder("app.db", "coffee")) },
			wantError: errUndecided.Error(),
		},
		{
			name: "the application is running",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.App = Replace
				db, err := sql.Open("sqlite", m.path("app.db"))
				require.NoError(t, err)
				t.Cleanup(func() { _ = db.Close() })
				_, err = db.Exec(appSchema)
				require.NoError(t, err)
			},
			wantError: "app.db is in use",
		},
		{
			name: "outlog is running",
			prepare: func(t *testing.T, m machine, _ *Options) {
				require.NoError(t, os.Mkdir(m.path("data"), 0o700))
				lock, err := platform.Own(m.path("data", "outlog.db"))
				require.NoError(t, err)
				t.Cleanup(func() { _ = lock.Release() })
			},
			wantError: "in use by another process",
		},
		{
			name: "the settings lack a file",
			prepare: func(t *testing.T, m machine, _ *Options) {
				require.NoError(t, os.WriteFile(m.path(run.FileName), []byte(defaultSettings), 0o600))
			},
			wantError: "the replica has shop.db",
		},
		{
			name:      "the time is too early",
			prepare:   func(_ *testing.T, _ machine, opts *Options) { opts.Replica.At = time.Now().Add(-time.Hour) },
			wantError: "no state that is as early",
		},
	}

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			m, opts := newMachine(t, old.settings), Options{Source: old.address}
			c.prepare(t, m, &opts)
			before := old.claims(t)

			_, err := m.restore(opts)

			require.ErrorContains(t, err, c.wantError)
			require.Equal(t, before, old.claims(t))
			require.Empty(t, m.glob(t, "*/*.restoring"))
		})
	}
}

func TestInterruptedRestoreOfAReplica(t *testing.T) {
	testkit.OnlyInCI(t)
	s := newReplicatedShop(t)
	for interruption := 1; ; interruption++ {
		renames := 0
		_, err := s.restore(Options{Source: s.address, App: Replace, failpoint: func(point string) error {
			if point == "restore.before-rename" {
				renames++
			}
			if renames == interruption {
				return errors.New("interrupted")
			}
			return nil
		}})
		if err == nil {
			require.Greater(t, interruption, 4, "the log, two files and the claim")
			return
		}
		require.ErrorContains(t, s.runOnce(t), "has not finished")

		_, err = s.restore(Options{Source: s.address, Replica: ReplicaOptions{IfMissing: true}})
		require.NoError(t, err)
		require.NoError(t, s.runOnce(t))
	}
}

func TestReplicaFlags(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Run("--if-missing leaves a log, without asking the replica", func(t *testing.T) {
		s := newReplicatedShop(t)
		require.NoError(t, os.RemoveAll(s.bucket))
		require.NoError(t, os.WriteFile(s.bucket, nil, 0o600))

		out, err := s.restore(Options{Source: s.address, Replica: ReplicaOptions{IfMissing: true}})

		require.NoError(t, err)
		require.Contains(t, out, "outlog.db exists")
	})

	t.Run("--if-missing refuses a log whose application's file is lost", func(t *testing.T) {
		s := newReplicatedShop(t)
		s.remove(t, "app.db")

		_, err := s.restore(Options{Source: s.address, Replica: ReplicaOptions{IfMissing: true}})
		require.ErrorContains(t, err, "app.db is missing")

		_, err = s.restore(Options{Source: s.address, App: Keep})
		require.NoError(t, err)
		require.Equal(t, []string{"tea"}, ordersIn(t, s.path("app.db")))
	})

	t.Run("--if-missing accepts an empty replica", func(t *testing.T) {
		m, opts := newMachine(t, defaultSettings), Options{Source: "file://" + t.TempDir()}
		_, err := m.restore(opts)
		require.ErrorContains(t, err, "there is no replica")

		opts.Replica.IfMissing = true
		_, err = m.restore(opts)

		require.NoError(t, err)
		require.NoDirExists(t, m.path("app.db.outlog"))
	})

	t.Run("--if-missing refuses a folder whose disk is not mounted", func(t *testing.T) {
		opts := Options{Source: "file://" + t.TempDir() + "/shop", Replica: ReplicaOptions{IfMissing: true}}

		_, err := newMachine(t, defaultSettings).restore(opts)

		require.ErrorContains(t, err, "mount its disk")
	})

	t.Run("--to and --at leave the owner running", func(t *testing.T) {
		s := newReplicatedShop(t)
		beforeCoffee := time.Now()
		require.NoError(t, s.placeOrder("app.db", "coffee"))
		require.NoError(t, s.runOnce(t))
		download := func(at time.Time) []string {
			folder := filepath.Join(t.TempDir(), "trial")
			out, err := restoreWith(Options{Source: s.address, Replica: ReplicaOptions{To: folder, At: at}})
			require.NoError(t, err)
			if !at.IsZero() {
				require.Regexp(t, `state of app.db before .* UTC is that of 2\d{3}-.* UTC`, out)
			}
			return ordersIn(t, filepath.Join(folder, "app.db"))
		}

		require.Equal(t, []string{"tea", "coffee"}, download(time.Time{}))
		require.Equal(t, []string{"tea"}, download(beforeCoffee))
		require.NoError(t, s.runOnce(t))
	})

	t.Run("--at uses no position of a later generation", func(t *testing.T) {
		s := newReplicatedShop(t)
		beforeRestore := time.Now()
		headAfterRestore := func(at time.Time) int64 {
			m := newMachine(t, s.settings)
			_, err := m.restore(Options{Source: s.address, Replica: ReplicaOptions{At: at}})
			require.NoError(t, err)
			require.NoError(t, m.placeOrder("app.db", "coffee"))
			require.NoError(t, m.runOnce(t))
			return readOldLog(t.Context(), m.path("data", "outlog.db")).Head
		}

		second := headAfterRestore(time.Time{})
		third := headAfterRestore(beforeRestore)

		require.Greater(t, third, second+100_000)
	})

	t.Run("--app keep restores only the log", func(t *testing.T) {
		s := newReplicatedShop(t)
		require.NoError(t, s.placeOrder("app.db", "coffee"))
		s.remove(t, "data")

		_, err := s.restore(Options{Source: s.address, App: Keep})

		require.NoError(t, err)
		require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, s.path("app.db")))
		require.NoError(t, s.runOnce(t))
	})

	t.Run("--keep-local continues after the restore of a backup", func(t *testing.T) {
		s := newReplicatedShop(t)
		backup := filepath.Join(t.TempDir(), "backup.db")
		require.NoError(t, platform.CopyFile(t.Context(), s.path("data", "outlog.db"), backup))
		out, err := s.restore(Options{Source: backup})
		require.NoError(t, err)
		require.Contains(t, out, "--keep-local")
		require.ErrorIs(t, s.runOnce(t), node.ErrReplicaTaken)

		_, err = s.restore(Options{Source: s.address, Replica: ReplicaOptions{KeepLocal: true}})

		require.NoError(t, err)
		require.NoError(t, s.runOnce(t))
		require.DirExists(t, filepath.Join(s.bucket, "2", "shop.db"))
	})

	t.Run("--keep-local lets a new log begin, also in an emptied replica", func(t *testing.T) {
		s := newReplicatedShop(t)
		s.remove(t, "data/outlog.db")
		require.ErrorIs(t, s.runOnce(t), node.ErrReplicaTaken)
		require.NoError(t, os.RemoveAll(s.bucket))
		require.NoError(t, os.Mkdir(s.bucket, 0o700))

		_, err := s.restore(Options{Source: s.address, Replica: ReplicaOptions{KeepLocal: true}})

		require.NoError(t, err)
		require.NoError(t, s.runOnce(t))
	})
}
