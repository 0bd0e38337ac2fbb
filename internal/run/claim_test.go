package run

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/run/intake"
)

func TestOneDirectoryDeletesRows(t *testing.T) {
	t.Parallel()
	// deliverTwo emits two rows, and returns whether a run with further settings has deleted delivered rows.
	deliverTwo := func(a *app, settings string) (hasDeleted bool) {
		a.emit("1", "Placed", "1")
		a.emit("1", "Placed", "2")
		config := a.config(settings + "\ndeliver: { crm: { webhook: " + newReceiver(a.t).url + " } }\n")
		config.From = intake.Beginning
		once(a.t, config)
		return a.rows() == 1
	}

	for _, test := range []struct{ name, service, trial string }{
		{name: "a service with dir", service: "dir: state", trial: ""},
		{name: "a service in the default directory", service: "", trial: "dir: trial"},
		{name: "a service that keeps its rows", service: "dir: state\nremove_rows: false", trial: ""},
	} {
		t.Run("a trial keeps the rows of "+test.name, func(t *testing.T) {
			a := newApp(t)
			deliverTwo(a, test.service)

			require.False(t, deliverTwo(a, test.trial))
			require.True(t, deliverTwo(a, test.trial+"\nremove_rows: true"))
			require.True(t, deliverTwo(a, test.trial), "it has taken the claim over")
		})
	}

	t.Run("a trial with a copy of remove_rows keeps the rows", func(t *testing.T) {
		a := newApp(t)
		deliverTwo(a, "")
		require.True(t, deliverTwo(a, "remove_rows: true"))

		require.False(t, deliverTwo(a, "dir: trial\nremove_rows: true"))
		require.True(t, deliverTwo(a, "remove_rows: true"))
	})

	t.Run("a log in the default directory counts before it has claimed anything", func(t *testing.T) {
		a := newApp(t)
		deliverTwo(a, "")
		require.NoError(t, os.Remove(filepath.Join(a.dir, "app.db.outlog", ".outlog-claims")))

		require.False(t, deliverTwo(a, "dir: trial"))
		require.True(t, deliverTwo(a, ""))
	})

	t.Run("a default directory without a target claims nothing", func(t *testing.T) {
		a := newApp(t)
		once(t, a.config(""))

		require.True(t, deliverTwo(a, "dir: state"))
	})

	t.Run("a claim ends with its log", func(t *testing.T) {
		a := newApp(t)
		deliverTwo(a, "dir: state")
		require.NoError(t, os.RemoveAll(filepath.Join(a.dir, "state")))

		require.True(t, deliverTwo(a, ""))
	})

	t.Run("a pattern claims its tenants", func(t *testing.T) {
		a := newApp(t)
		file := filepath.Join(a.dir, "tenants.yaml")
		require.NoError(t, os.WriteFile(file, []byte("database: '*.db'\ndir: state\ndeliver: { jobs: { pull: true } }\n"), 0o600))
		tenants, err := Read(file)
		require.NoError(t, err)
		r, err := Open(t.Context(), tenants, Options{Logger: slog.New(slog.DiscardHandler)})
		require.NoError(t, err)
		require.NoError(t, r.Close())

		require.False(t, deliverTwo(a, ""))
	})
}

func TestRenamedDatabaseKeepsItsLog(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	once(t, a.config(""))
	require.NoError(t, a.db.Close())
	require.NoError(t, os.Rename(filepath.Join(a.dir, "app.db"), filepath.Join(a.dir, "shop.db")))
	preflight := func(settings string) error {
		file := filepath.Join(a.dir, FileName)
		require.NoError(t, os.WriteFile(file, []byte(settings), 0o600))
		config, err := Read(file)
		require.NoError(t, err)
		return config.preflight(t.Context(), false)
	}

	require.ErrorContains(t, preflight("database: shop.db\n"), "would abandon")
	require.NoError(t, preflight("database: shop.db\ndir: app.db.outlog\n"))
}

func TestFirstStartAsksAboutMarkedRows(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name, migration, age, settings string
		asks                           bool
	}{
		{name: "old rows with an unread column", migration: "ADD sent_at TEXT", age: "-2 days", asks: true},
		{name: "new rows with an unread column", migration: "ADD sent_at TEXT", age: "-1 hour"},
		{name: "old rows with a mapped column", migration: "RENAME payload TO body", age: "-2 days", settings: "columns: { payload: body }\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			a := newApp(t)
			a.emit("1", "Placed", "1")
			a.exec(`UPDATE outbox SET created_at = datetime('now', ?)`, test.age)
			a.exec(`ALTER TABLE outbox ` + test.migration)

			r, err := Open(t.Context(), a.config(test.settings), Options{Logger: slog.New(slog.DiscardHandler)})

			if test.asks {
				require.ErrorIs(t, err, intake.ErrFrom)
				return
			}
			require.NoError(t, err)
			require.NoError(t, r.Close())
		})
	}
}
