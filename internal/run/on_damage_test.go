package run

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/base/damage"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/intake"
	"outlog/node"
	"outlog/store"
)

func zeroHeader(t *testing.T, dir string) {
	f, err := os.OpenFile(node.DatabasePath(dir), os.O_WRONLY, 0)
	require.NoError(t, err)
	_, err = f.Write(make([]byte, blockSize))
	require.NoError(t, errors.Join(err, f.Close()))
}

// afterFailedStart returns what a new process makes of a log that cannot be opened.
func afterFailedStart(t *testing.T, c *Config) error {
	quiet := slog.New(slog.DiscardHandler)
	_, err := Open(t.Context(), c, Options{Logger: quiet})
	require.Error(t, err)
	return new(DamageGuard).HandleExit(t.Context(), c, quiet, err)
}

// TestOnDamageWaitsForAnOperator whenever a new log would send what the old one would not, although the log can
// no longer say so.
func TestOnDamageWaitsForAnOperator(t *testing.T) {
	t.Parallel()
	for want, before := range testkit.SampleOf(map[string]func(a *app, text string) (after string){
		"is damaged: it cannot be read as a log any more": func(*app, string) string { return "" },
		"rows that --from now has skipped": func(a *app, text string) string {
			a.emit("old", "Placed", `{}`)
			r, err := Open(t.Context(), a.config(text), Options{Once: true, From: intake.Now, Logger: slog.New(slog.DiscardHandler)})
			require.NoError(t, err)
			_, err = r.Once(t.Context())
			require.NoError(t, errors.Join(err, r.Close()))
			return text
		},
		"keeps its delivered rows": func(a *app, text string) string {
			a.exec(`ALTER TABLE outbox ADD COLUMN sent_at`)
			return text
		},
		"crm is paused": func(a *app, text string) string {
			once(t, a.config(text))
			require.NoError(t, (&damageFixture{t: t, dir: a.dir}).operate(func(ctx context.Context, db *store.DB) error {
				_, err := admin.Pause(ctx, db.Engine(), "crm", "")
				return err
			}))
			return text
		},
		"undelivered events have no row": func(a *app, text string) string {
			a.emit("lost", "Placed", `{}`)
			once(t, a.config(text))
			a.exec(`DELETE FROM outbox`)
			return text
		},
		"erp is no longer in the configuration": func(a *app, text string) string {
			once(t, a.config(text+"  erp: { pull: true }\n"))
			return text
		},
	}) {
		a := newApp(t)
		c := a.config(before(a, "on_damage: recover\ndeliver:\n  crm: { pull: true }\n"))
		a.emit("1", "Placed", `{}`)
		once(t, c)
		zeroHeader(t, c.Dir)
		err := afterFailedStart(t, c)
		require.ErrorContains(t, err, want)
		_, advice := health.ClassifyError(err)
		require.Contains(t, advice, "`outlog recover`")
		require.FileExists(t, node.DatabasePath(c.Dir))
	}
}

func TestOnDamageIsRefused(t *testing.T) {
	for _, text := range []string{"database: app.db\ncapture: { users: { columns: all } }", "database: t/*.db\ndir: d", "dir: d\nhub: 127.0.0.1:8443", "dir: d",
		"database: app.db\nupstream: { site: a, url: \"nats://127.0.0.1:1\" }"} {
		path := filepath.Join(t.TempDir(), FileName)
		require.NoError(t, os.WriteFile(path, []byte(text+"\non_damage: recover\n"), 0o600))
		_, err := Read(path)
		require.ErrorContains(t, err, "on_damage: a new log would lose", text)
	}
}

// TestRecoversAutomatically while it runs, with more rows than a first start takes without --from. It warns, and
// leaves the next damage of that day to a person.
func TestRecoversAutomatically(t *testing.T) {
	t.Parallel()
	a, crm := newApp(t), newReceiver(t)
	text := "on_damage: recover\ndeliver: { crm: { webhook: " + crm.url + ", backoff: 1h } }\n"
	c := a.config(text)
	once(t, c)
	secret, err := webhook.GeneratedSecret(c.Dir, "crm")
	require.NoError(t, err)
	crm.answer(func(document.Event) int { return 500 })
	for i := range 150 {
		a.emit("1", "Placed", fmt.Sprint(i))
	}
	once(t, c)
	require.NoError(t, (&damageFixture{t: t, dir: a.dir}).operate(func(ctx context.Context, db *store.DB) error {
		return db.Update(ctx, func(tx *store.Tx) error { // as a lost page would
			_, err := tx.ExecContext(ctx, `DROP TRIGGER intake_tally_unparked; DELETE FROM outlog_parked WHERE position > 20`)
			return err
		})
	}))

	guard, quiet := new(DamageGuard), slog.New(slog.DiscardHandler)
	r, err := Open(t.Context(), c, Options{Guard: guard, Logger: quiet})
	require.NoError(t, err)
	err = r.Run(testkit.Limited(t), nil)
	require.NoError(t, r.Close())
	require.ErrorIs(t, guard.HandleExit(t.Context(), c, quiet, err), ErrStartAgain)
	old, err := filepath.Glob(node.DatabasePath(c.Dir) + ".damaged-*")
	require.NoError(t, err)
	require.Len(t, old, 1)
	require.Nil(t, damage.ReadMarker(node.DatabasePath(c.Dir)))

	crm.answer(nil)
	c = a.config(text)
	s := launch(t, c)
	require.Len(t, crm.next(t, 150), 150)
	warns := func() bool {
		return slices.ContainsFunc(healthtest.Reasons(t, s.node), health.LogRecovered.Is)
	}
	require.Eventually(t, warns, testkit.Limit, 50*time.Millisecond)
	s.stop()
	kept, err := webhook.GeneratedSecret(c.Dir, "crm")
	require.NoError(t, err)
	require.Equal(t, secret.Reveal(), kept.Reveal())
	require.Empty(t, a.config(text).From, "--from has its usual meaning again")

	zeroHeader(t, c.Dir)
	require.ErrorContains(t, afterFailedStart(t, c), "it has done so within the last day")
}
