package standalone

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/cli"
	"outlog/internal/run/settings"
)

// configOf runs config and returns its settings by name, and all it printed.
func configOf(t *testing.T, args ...string) (map[string]settings.Setting, string) {
	t.Helper()
	var out, errs bytes.Buffer
	require.Zero(t, run(t.Context(), append([]string{"config"}, args...), cli.Output{Out: &out, Err: &errs}), errs.String())
	var d configDocument
	require.NoError(t, json.Unmarshal(out.Bytes(), &d))
	byName := map[string]settings.Setting{}
	for _, s := range d.Settings {
		byName[s.Name] = s
	}
	require.Len(t, byName, len(d.Settings))
	return byName, out.String()
}

// TestConfigNamesTheSource: a flag wins over the environment, that over the
// default, and every flag of serve is there.
func TestConfigNamesTheSource(t *testing.T) {
	t.Setenv("OUTLOG_RETENTION", "48h")
	t.Setenv("OUTLOG_DRAIN_TIMEOUT", "7s")
	got, text := configOf(t, "--json", "--drain-timeout", "9s")
	require.Equal(t, settings.Setting{Name: "retention", Value: "48h0m0s", Source: "environment", Environment: "OUTLOG_RETENTION"}, got["retention"])
	require.Equal(t, settings.Setting{Name: "drain-timeout", Value: "9s", Source: "flag", Environment: "OUTLOG_DRAIN_TIMEOUT"}, got["drain-timeout"])
	require.Equal(t, settings.Setting{Name: "log-level", Value: "info", Source: "default", Environment: "OUTLOG_LOG_LEVEL"}, got["log-level"])
	require.Equal(t, 1, strings.Count(text, "\n"), "--json is one line")

	var help bytes.Buffer
	require.Zero(t, run(t.Context(), []string{"serve", "--help", "--all"}, cli.Output{Out: &help, Err: &help}))
	for name := range got {
		require.Contains(t, help.String(), "--"+name)
	}
	require.Equal(t, strings.Count(help.String(), "($OUTLOG_"), len(got))
}

// TestConfigKeepsSecrets: neither tokens nor what a URL has before its host.
func TestConfigKeepsSecrets(t *testing.T) {
	t.Setenv("OUTLOG_TOKEN", "hush-http")
	for url, want := range map[string]string{
		"nats://me:hush@one:4222, tls://hush@two:4222": "nats://one:4222,tls://two:4222",
		"nats://me:hu%zzsh@one:4222":                   "nats://one:4222",
		"nats://me:hush/hush@one:4222":                 "nats://...",
		"hush@one:4222":                                "(not a URL)",
		"nats://one/?password=hush":                    "nats://one",
		"":                                             "",
	} {
		got, text := configOf(t, "--nats-token", "hush-nats", "--nats-url", url)
		require.NotContains(t, text, "hush")
		require.Equal(t, want, got["nats-url"].Value)
		require.Equal(t, "(set)", got["token"].Value)
		require.Equal(t, "(set)", got["nats-token"].Value)
	}
	got, _ := configOf(t)
	require.Equal(t, "", got["nats-token"].Value)
}

// TestUnits: durations may be given in days, sizes in units, on the command line and in the
// environment; any other value is wrong usage.
func TestUnits(t *testing.T) {
	t.Setenv("OUTLOG_RETENTION_BYTES", "500MB")
	t.Setenv("OUTLOG_HISTORY_AGE", "1d12h")
	got, _ := configOf(t, "--retention", "30d", "--max-disk", "20 GiB", "--drain-timeout", "1500ms")
	require.Equal(t, "720h0m0s", got["retention"].Value)
	require.Equal(t, "36h0m0s", got["history-age"].Value)
	require.Equal(t, "1.5s", got["drain-timeout"].Value)
	require.EqualValues(t, int64(20<<30), got["max-disk"].Value)
	require.EqualValues(t, 500_000_000, got["retention-bytes"].Value)
	enterWorkingDir(t, nil)
	for line, hint := range map[string]string{
		"config --retention 5x":        `invalid duration "5x"; write one such as 90s, 12h or 30d`,
		"config --retention d":         `invalid duration "d"`,
		"config --retention 99999d":    `invalid duration "99999d"`,
		"config --retention 1d-5h":     `invalid duration "1d-5h"`,
		"config --retention=-1d":       `invalid duration "-1d"`,
		"config --max-disk much":       `invalid size "much"; write one such as 20GiB, 500MB or 1048576`,
		"config --max-disk=-1":         `invalid size "-1"`,
		"config --max-disk=10000000TB": `invalid size`,
	} {
		requireRefused(t, cli.ExitUsage, line, hint)
	}
}
