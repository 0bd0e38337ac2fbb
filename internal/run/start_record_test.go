package run

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

// TestEmptiedLogIsNoFirstStart: a failed copy leaves an empty file, and so does a first start that is killed.
func TestEmptiedLogIsNoFirstStart(t *testing.T) {
	t.Parallel()
	c := newApp(t).config("")
	log := node.DatabasePath(c.Dir)
	launch(t, c).stop()
	require.NoError(t, os.Truncate(log, 0))
	_, err := Open(t.Context(), c, Options{Logger: slog.New(slog.DiscardHandler)})
	require.ErrorContains(t, err, "is empty, although outlog has run there")

	require.NoError(t, os.Remove(log))
	require.NoError(t, c.preflight(t.Context(), false))
	require.NoError(t, os.WriteFile(log, nil, 0o600))
	launch(t, c)
}

func TestSeveralFilesWithoutDirGetAWarning(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testkit.RealTempDir(t), FileName)
	for text, want := range map[string]int{"database: [a.db, b.db]": 1, "database: [a.db]": 0, "database: [a.db, b.db]\ndir: events": 0} {
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		c, err := Read(path)
		require.NoError(t, err)
		require.Len(t, c.Warnings, want, text)
	}
}

func TestStartLeavesOnlyAFinishedLogOfAVariable(t *testing.T) {
	testkit.OnlyInCI(t)
	url := newReceiver(t).url
	withOwnSecret := "{ webhook: " + url + ", secrets: env:SECRET }"
	tomorrow := time.Now().Add(24 * time.Hour).Format(time.RFC3339)
	t.Setenv("SECRET", "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")

	for _, tc := range []struct {
		name, target, headers string
		isWrittenPlainly      bool
		isRefused             bool
	}{
		{name: "all is delivered", target: withOwnSecret},
		{name: "a plain rename", target: withOwnSecret, isWrittenPlainly: true, isRefused: true},
		{name: "an undelivered event", target: "{ pull: true }", isRefused: true},
		{name: "a generated secret", target: "{ webhook: " + url + " }", isRefused: true},
		{name: "a pending reminder", target: withOwnSecret, headers: `{"not_before":"` + tomorrow + `"}`, isRefused: true},
		{name: "an invalid row", target: withOwnSecret, headers: `{broken`, isRefused: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := newApp(t)
			a.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, headers) VALUES ('order', 1, 'Due', 1, nullif(?, ''))`, tc.headers)
			a.exec(`VACUUM INTO ?`, filepath.Join(a.dir, "first.db"))
			configFor := func(file string) *Config {
				t.Setenv("DB", file)
				if !tc.isWrittenPlainly {
					file = "${DB}"
				}
				path := filepath.Join(a.dir, FileName)
				require.NoError(t, os.WriteFile(path, []byte("database: "+file+"\ndeliver:\n  crm: "+tc.target+"\n"), 0o600))
				c, err := Read(path)
				require.NoError(t, err)
				return c
			}
			once(t, configFor("first.db"))
			require.NoError(t, os.Remove(filepath.Join(a.dir, "first.db")))

			err := configFor("app.db").preflight(t.Context(), false /* hasChild */)

			if !tc.isRefused {
				require.NoError(t, err)
				return
			}
			require.ErrorContains(t, err, "outlog.yaml:1:1: database: ")
			require.ErrorContains(t, err, "would abandon")
		})
	}
}
