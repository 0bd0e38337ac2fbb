package restore

import (
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/backups"
	"outlog/internal/run"
)

func TestRestoreOnANewMachine(t *testing.T) {
	m := newShop(t)
	secret := m.glob(t, "app.db.outlog/secret-*")[0]
	secretText, err := os.ReadFile(secret)
	require.NoError(t, err)
	m.remove(t, "app.db", "app.db.outlog")

	out, err := m.restore(Options{})

	require.NoError(t, err)
	require.Contains(t, out, m.path("app.db")+" is missing, and is restored")
	require.Contains(t, out, "order ids, will be given out again")
	require.NotContains(t, out, "rehearsal")
	require.NotEmpty(t, m.record().Mount, "the next backup notices if that disk is not mounted")
	restoredText, err := os.ReadFile(secret)
	require.NoError(t, err)
	require.Equal(t, secretText, restoredText)

	require.NoError(t, m.placeOrder("app.db", "cocoa"))
	require.Equal(t, []string{"tea", "cocoa"}, ordersIn(t, m.path("app.db")))
	require.Equal(t, []string{"1", "1000002"}, query(t, m.path("app.db"), `SELECT id FROM outbox`))
	require.NoError(t, m.backUp())
	require.Len(t, m.glob(t, "backups/*"), 2, "the backup from before the restore stays")
}

func TestExistingApplicationFile(t *testing.T) {
	t.Run("is shown, and needs a decision", func(t *testing.T) {
		m := newShop(t)

		out, err := m.restore(Options{})

		require.ErrorIs(t, err, errUndecided)
		require.Regexp(t, `the present file: .*, 2 rows .*\n +the copy: .*, 1 row `, out)
		require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, m.path("app.db")))
	})

	t.Run("needs a decision even if it is empty", func(t *testing.T) {
		m := newShop(t)
		require.NoError(t, os.WriteFile(m.path("app.db"), nil, 0o600))

		_, err := m.restore(Options{})

		require.ErrorIs(t, err, errUndecided)
	})

	t.Run("is kept, also while it is open", func(t *testing.T) {
		m := newShop(t)
		openApp(t, m.path("app.db"))

		out, err := m.restore(Options{ChooseApp: func() AppChoice { return Keep }})

		require.NoError(t, err)
		require.NotContains(t, out, "order ids")
		require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, m.path("app.db")))
	})

	t.Run("is replaced, and moved aside with its -wal", func(t *testing.T) {
		m := newShop(t)
		leaveWAL(t, m.path("app.db"), `INSERT INTO orders VALUES ('cocoa')`)

		_, err := m.restore(Options{App: Replace})

		require.NoError(t, err)
		require.Equal(t, []string{"tea"}, ordersIn(t, m.path("app.db")))
		require.Equal(t, []string{"tea", "coffee", "cocoa"}, ordersIn(t, m.glob(t, "app.db.before-restore-*/app.db")[0]))
		require.Equal(t, []string{"1000002"}, query(t, m.path("app.db"), `SELECT seq FROM sqlite_sequence`))
	})
}

func openApp(t *testing.T, path string) *sql.DB {
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	_, err = db.Exec(`SELECT * FROM orders`)
	require.NoError(t, err)
	return db
}

// leaveWAL commits a statement as an application that is killed afterwards.
func leaveWAL(t *testing.T, path, statement string) {
	db := openApp(t, path)
	_, err := db.Exec(statement)
	require.NoError(t, err)
	for _, suffix := range []string{"", "-wal"} {
		require.NoError(t, platform.CopyFile(t.Context(), path+suffix, path+".killed"+suffix))
	}

	require.NoError(t, db.Close())
	for _, suffix := range []string{"", "-wal"} {
		require.NoError(t, os.Rename(path+".killed"+suffix, path+suffix))
	}
}

func TestRefusedRestoreChangesNothing(t *testing.T) {
	cases := []struct {
		name      string
		prepare   func(t *testing.T, m machine, opts *Options)
		wantError string
	}{
		{
			name:      "the user declines",
			prepare:   func(_ *testing.T, _ machine, opts *Options) { opts.Confirm = func() bool { return false } },
			wantError: "nothing was restored",
		},
		{
			name: "the application has its file open",
			prepare: func(t *testing.T, m machine, _ *Options) {
				testkit.NeedsOwnLocksVisible(t)
				openApp(t, m.path("app.db"))
			},
			wantError: "app.db is in use",
		},
		{
			name: "the application writes during the question",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.Confirm = func() bool {
					execIn(t, m.path("app.db"), `CREATE TABLE carts (id)`)
					return true
				}
			},
			wantError: "app.db is in use",
		},
		{
			name: "outlog is running",
			prepare: func(t *testing.T, m machine, _ *Options) {
				lock, err := platform.Own(m.path("app.db.outlog", "outlog.db"))
				require.NoError(t, err)
				t.Cleanup(func() { _ = lock.Release() })
			},
			wantError: "in use by another process",
		},
		{
			name: "the backup has changed",
			prepare: func(t *testing.T, m machine, _ *Options) {
				execIn(t, m.glob(t, "backups/*/1-app.db")[0], `DELETE FROM orders`)
			},
			wantError: "has no sound backup",
		},
		{
			name: "the named file of a backup has changed",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.Source = m.glob(t, "backups/*/1-app.db")[0]
				execIn(t, opts.Source, `UPDATE orders SET name = 'tee'`)
			},
			wantError: "has changed since it was written",
		},
		{
			name: "the named backup lacks its manifest",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.Source = m.glob(t, "backups/*")[0]
				require.NoError(t, os.Remove(filepath.Join(opts.Source, "backup.json")))
			},
			wantError: "the backup is incomplete",
		},
		{
			name:      "the backup is of a log that began later",
			prepare:   func(t *testing.T, _ machine, opts *Options) { opts.Source = newShop(t).path("backups") },
			wantError: "is not a backup of",
		},
		{
			name: "the directory has the backups of two logs",
			prepare: func(t *testing.T, m machine, _ *Options) {
				require.NoError(t, os.CopyFS(m.path("backups"), os.DirFS(newShop(t).path("backups"))))
			},
			wantError: "several logs",
		},
		{
			name: "the file is cut off",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.Source = m.path("copy.db")
				require.NoError(t, platform.CopyFile(t.Context(), m.path("app.db"), opts.Source))
				require.NoError(t, os.Truncate(opts.Source, 8192))
			},
			wantError: "restore another copy",
		},
		{
			name: "the file is some other database",
			prepare: func(t *testing.T, m machine, opts *Options) {
				opts.Source = m.path("cache.db")
				execIn(t, opts.Source, `CREATE TABLE cache (key)`)
			},
			wantError: "has neither a log nor the table outbox",
		},
	}
	for _, c := range testkit.Sample(cases) {
		t.Run(c.name, func(t *testing.T) {
			m, opts := newShop(t), Options{App: Replace}
			c.prepare(t, m, &opts)

			_, err := m.restore(opts)

			require.ErrorContains(t, err, c.wantError)
			require.Equal(t, []string{"tea", "coffee"}, ordersIn(t, m.path("app.db")))
			for _, pattern := range []string{"*restor*", "app.db.outlog/*restor*"} {
				require.Empty(t, m.glob(t, pattern))
			}
		})
	}
}

func TestDeclinedRestoreCreatesNoLog(t *testing.T) {
	m := newShop(t)
	m.remove(t, "app.db", "app.db.outlog")
	database := m.path("app.db.outlog", "outlog.db")

	_, err := m.restore(Options{Confirm: func() bool {
		require.NoFileExists(t, database, "a start would take it for a new log")
		require.ErrorContains(t, m.serve(func() bool { return true }), "has not finished", "a kill now must not let an empty log begin")
		return false
	}})

	require.ErrorIs(t, err, errDeclined)
	require.NoFileExists(t, database)
	require.NoError(t, backups.CheckNotRestoring(database))
}

func TestRestoreOverALogThatBeganLater(t *testing.T) {
	testkit.OnlyInCI(t)
	m := newShop(t)
	m.remove(t, "app.db.outlog")
	require.NoError(t, os.Rename(m.path("backups"), m.path("saved")))
	require.NoError(t, m.serve(func() bool { return m.record().Failure != nil }))

	out, err := m.restore(Options{Source: m.path("saved"), App: Keep})

	require.NoError(t, err)
	require.Contains(t, out, "It is another log, which began after the backup")
	require.True(t, hasSameBytes(m.glob(t, "saved/*/secret-*")[0], m.glob(t, "app.db.outlog/secret-*")[0]),
		"the receiver knows the backup's secret")
}

func TestRehearsal(t *testing.T) {
	const settings = "database: [%q, %q, %q]\ndir: %q\nhttp: 127.0.0.1:0\nbackups: { dir: backups }"
	real := machine(testkit.RealTempDir(t))
	require.NoError(t, real.install(fmt.Sprintf(settings, real.path("eu/app.db"), real.path("us/app.db"), real.path("tenants/*/db"), real.path("log"))))
	files := []string{"eu/app.db", "us/app.db", "tenants/acme/db"}
	for _, file := range files {
		require.NoError(t, real.placeOrder(file, file))
	}
	require.NoError(t, real.backUp())

	t.Run("restores into its own folder", func(t *testing.T) {
		m := newMachine(t, fmt.Sprintf(settings, "us/app.db", "eu/app.db", "tenants/*/db", "log"))

		out, err := m.restore(Options{Source: real.path("backups")})

		require.NoError(t, err)
		require.Contains(t, out, "this is a rehearsal")
		for _, file := range files {
			require.Contains(t, out, m.path(file))
			require.Equal(t, []string{file}, ordersIn(t, m.path(file)))
			if info, err := os.Stat(m.path(file)); err == nil && runtime.GOOS != "windows" {
				require.Equal(t, os.FileMode(0o600), info.Mode())
			}
		}
	})

	t.Run("never follows the backup's paths", func(t *testing.T) {
		_, err := restoreWith(Options{Source: real.path("backups"), Target: t.TempDir(), App: Replace})

		require.ErrorContains(t, err, "name no place for it")
	})

	t.Run("restores one tenant", func(t *testing.T) {
		require.NoError(t, real.placeOrder("tenants/acme/db", "mistake"))

		out, err := real.restore(Options{Source: real.glob(t, "backups/*/3-db")[0], App: Replace})

		require.NoError(t, err)
		require.Contains(t, out, "outlog resend")
		require.Equal(t, []string{"tenants/acme/db"}, ordersIn(t, real.path("tenants/acme/db")))
	})
}

func TestAdviceAppliesToTheCopy(t *testing.T) {
	testkit.OnlyInCI(t)
	cases := []struct{ name, statement, wantText string }{
		{"a pause", `UPDATE outlog_consumers SET paused = 1`, "a pause for crm"},
		{"a replica", `CREATE TABLE _litestream_seq (id)`, "may be NEWER"},
		{"a new replica", `CREATE TABLE _litestream_seq (id)`, "--keep-local"},
		{"a subscriber", `INSERT INTO outlog_subscriber (file, pruned_own) VALUES ('', 0)`, "subscriptions wait until you run `outlog identity keep`"},
		{"an external stream", `UPDATE outlog_stream SET mark = 'a1'`, "external NATS stream until"},
	}
	m := newShop(t)
	plainOut, err := m.restore(Options{App: Keep})
	require.NoError(t, err)

	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			copyDir := t.TempDir()
			database := filepath.Join(copyDir, backups.LogName)
			require.NoError(t, platform.CopyFile(t.Context(), m.glob(t, "backups/*/outlog.db")[0], database))
			execIn(t, database, c.statement)

			out, err := m.restore(Options{Source: copyDir})

			require.NoError(t, err)
			require.Contains(t, out, c.wantText)
			require.NotContains(t, plainOut, c.wantText)
		})
	}
}

func TestOtherBackupsAreNamed(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Run("a later one that was made by hand", func(t *testing.T) {
		m := newShop(t)
		database := m.path("app.db.outlog", backups.LogName)
		require.NoError(t, m.serve(func() bool {
			log, _ := backups.ReadContents(t.Context(), database)
			return log.Head == 2
		}))
		require.NoError(t, os.Mkdir(m.path("backups", "monday"), 0o700))
		require.NoError(t, platform.CopyFile(t.Context(), database, m.path("backups", "monday", backups.LogName)))

		out, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.Regexp(t, `LATER events, up to position 2 .*monday`, out)
	})

	t.Run("the last one before the application's file was replaced", func(t *testing.T) {
		m := newMachine(t, defaultSettings)
		require.NoError(t, errors.Join(m.placeOrder("app.db", "tea"), m.placeOrder("app.db", "coffee"), m.backUp()))
		before := m.record().Last.Path
		m.remove(t, "app.db")
		everySecond := strings.Replace(defaultSettings, "1000000h", "1s", 1)
		require.NoError(t, os.WriteFile(m.path(run.FileName), []byte(everySecond), 0o600))
		require.NoError(t, errors.Join(m.placeOrder("app.db", "cocoa"), m.backUp()))

		out, err := m.restore(Options{App: Keep})

		require.NoError(t, err)
		require.Contains(t, out, "The last backup from before that is "+before)
	})
}

var errKilled = errors.New("killed")

// killAt returns a failpoint that fails its nth call.
func killAt(n int) func(string) error {
	return func(string) error {
		n--
		if n == 0 {
			return errKilled
		}
		return nil
	}
}

func TestInterruptedRestore(t *testing.T) {
	for step := 1; ; step += testkit.Sized(3, 1) {
		m := newShop(t)
		leaveWAL(t, m.path("app.db"), `INSERT INTO orders VALUES ('cocoa')`)

		_, err := m.restore(Options{App: Replace, failpoint: killAt(step)})
		if err == nil {
			require.Greater(t, step, 5)
			return
		}
		require.ErrorIs(t, err, errKilled)
		require.ErrorContains(t, m.serve(func() bool { return true }), "has not finished")

		out, err := m.restore(Options{})
		require.NoError(t, err, "step %d", step)
		require.Contains(t, out, "order ids")
		require.Equal(t, []string{"tea"}, ordersIn(t, m.path("app.db")))
		require.Equal(t, []string{"tea", "coffee", "cocoa"}, ordersIn(t, m.glob(t, "app.db.before-restore-*/app.db")[0]))
		require.NoError(t, m.backUp())
	}
}

func TestApplicationStartsDuringAnInterruption(t *testing.T) {
	testkit.OnlyInCI(t)
	m := newShop(t)
	killOnceTheFileIsGone := func(point string) error {
		if strings.HasSuffix(point, "before-rename") && !platform.Exists(m.path("app.db")) {
			return errKilled
		}
		return nil
	}
	_, err := m.restore(Options{App: Replace, failpoint: killOnceTheFileIsGone})
	require.ErrorIs(t, err, errKilled)

	config, err := run.Read(m.path(run.FileName))
	require.NoError(t, err)
	require.ErrorContains(t, new(run.Application).Run(t.Context(), config), "has not finished", "outlog starts no child")

	require.NoError(t, m.placeOrder("app.db", "cocoa")) // Another supervisor starts the application.
	_, err = m.restore(Options{})
	require.ErrorIs(t, err, errUndecided)
	out, err := m.restore(Options{App: Replace})
	require.NoError(t, err)

	require.Equal(t, []string{"tea"}, ordersIn(t, m.path("app.db")))
	var kept [][]string
	for _, path := range m.glob(t, "app.db.before-restore-*/app.db") {
		require.Contains(t, out, "The old files are in "+filepath.Dir(path)+".")
		kept = append(kept, ordersIn(t, path))
	}
	require.ElementsMatch(t, [][]string{{"tea", "coffee"}, {"cocoa"}}, kept)
}
