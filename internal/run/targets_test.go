package run

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/datadir"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/deliver/webhook"
	"outlog/internal/dev/testkit"
	"outlog/internal/health/notify"
)

// warningsOfRun runs a configuration once, and returns the warnings in its log.
func warningsOfRun(t *testing.T, c *Config) string {
	t.Helper()
	var log strings.Builder
	r, err := Open(t.Context(), c, Options{Once: true, Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	require.NoError(t, err)
	_, err = r.Once(testkit.Limited(t))
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return log.String()
}

func TestStartWarnsOfEventsThatItSetsAside(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emit("1", "OrderPlaced", "1")
	a.emit("2", "OrderPaid", "2")
	for range 2 {
		require.NotContains(t, warningsOfRun(t, a.config("deliver: { mail: { pull: true, types: [OrderPlaced, OrderPaid] } }\n")), "sets aside")
	}
	require.Contains(t, warningsOfRun(t, a.config("deliver: { mail: { pull: true, types: OrderPaid } }\n")), "mail sets aside 1 event")
}

func TestGeneratedSecretsAreInTheLog(t *testing.T) {
	t.Parallel()
	url := newReceiver(t).url
	secretsInUse := func(c *Config) (secrets []string) {
		s := launch(t, c)
		defer s.stop()
		for _, name := range []string{"crm", notify.RecipientKey} {
			secret, err := s.keys.revealSecret(name)
			require.NoError(t, err)
			secrets = append(secrets, secret)
		}
		return secrets
	}
	newConfig := func() *Config {
		return newApp(t).config("notify: " + url + "\ndeliver: { crm: { webhook: " + url + " } }\n")
	}

	t.Run("a file is imported, also that of a target which is not configured", func(t *testing.T) {
		c := newConfig()
		want, err := webhook.GeneratedSecret(c.Dir, "crm")
		require.NoError(t, err)
		absent, err := webhook.GeneratedSecret(c.Dir, "absent")
		require.NoError(t, err)

		require.Equal(t, want.Reveal(), secretsInUse(c)[0])

		require.NoError(t, os.Remove(targetfile.Path(c.Dir, datadir.Secret, "absent")))
		RepairSecretFiles(t.Context(), c.Dir)
		repaired, err := webhook.GeneratedSecret(c.Dir, "absent")
		require.NoError(t, err)
		require.Equal(t, absent.Reveal(), repaired.Reveal())
	})

	t.Run("the log decides if a file is lost or differs", func(t *testing.T) {
		c := newConfig()
		want := secretsInUse(c)

		for _, name := range []string{"crm", notify.RecipientKey} {
			require.NoError(t, os.Remove(targetfile.Path(c.Dir, datadir.Secret, name)))
		}
		_, err := webhook.GeneratedSecret(c.Dir, "crm")
		require.NoError(t, err)

		require.Equal(t, want, secretsInUse(c))
		inFile, err := webhook.GeneratedSecret(c.Dir, "crm")
		require.NoError(t, err)
		require.Equal(t, want[0], inFile.Reveal(), "a recovery will find it")
	})
}

// TestNewSigningSecretIsLogged, because a renamed target gets one that its receiver does not know.
func TestNewSigningSecretIsLogged(t *testing.T) {
	t.Parallel()
	a, url := newApp(t), newReceiver(t).url
	start := func(name string) string {
		s := launch(t, a.config("deliver: { "+name+": { webhook: "+url+" } }\n"))
		s.stop()
		return s.logged.String()
	}
	const generated = "generated a signing secret"
	require.Regexp(t, generated+".* target=crm", start("crm"))
	require.NotContains(t, start("crm"), generated)
	require.Regexp(t, generated+".* target=sales", start("sales"))
}
