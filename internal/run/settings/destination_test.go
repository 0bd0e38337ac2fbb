package settings

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/command"
	"outlog/internal/deliver/webhook"
)

func TestDestinationErrors(t *testing.T) {
	for text, want := range map[string]string{
		"notify: ' '":                                                             "notify: give an http or https URL",
		"notify: no-such-program-here hunter2":                                    "neither",
		"notify: example.com/hunter2":                                             "neither",
		"notify: htps://example.com/hunter2":                                      "typing errors",
		"notify: https://example.com/%hunter2":                                    "typing errors",
		"notify: https://me:hunter2@example.com/":                                 "not allowed in the URL",
		"notify: http://ntfy.shop/hunter2":                                        "allow: [10.0.0.0/8]",
		"notify: { env: URL }":                                                    "space after a colon",
		"notify: {}":                                                              "needs exactly one of the keys webhook or command",
		"notify: { command: go, ca: x }":                                          "notify.ca: only a webhook",
		"notify: { command: 'go | go' }":                                          "notify.command: the command runs without a shell",
		"notify: [no-such-program-here]":                                          "1:1: notify.command: no-such-program-here",
		"notify: { command: go, attempts: 3 }":                                    "unknown key notify.attempts",
		"notify: { url: 'https://example.com' }":                                  "did you mean webhook?",
		"heartbeat: go version":                                                   "heartbeat: not an http or https URL",
		"heartbeat: https://me:hunter2@example.com/":                              "write headers",
		"heartbeat: [go]":                                                         "expected a URL",
		"heartbeat: { command: go }":                                              "unknown key heartbeat.command",
		"heartbeat: { allow: 10.0.0.5 }":                                          "needs the key webhook",
		"heartbeat: { webhook: 'http://a', allow: x }":                            "1:35: heartbeat.allow:",
		"heartbeat: { webhook: 'http://a', headers: { Authorization: hunter2 } }": "secrets are not allowed",
	} {
		_, err := load(t, text)
		require.ErrorContains(t, err, want, text)
		require.NotContains(t, err.Error(), "hunter2", text)
	}
}

func TestAdviceToUseAllowCanBeFollowed(t *testing.T) {
	for _, key := range []string{"notify", "heartbeat"} {
		_, err := load(t, key+": http://monitor.shop/x")
		require.ErrorContains(t, err, "allow: [10.0.0.0/8]")
		mustLoad(t, key+": { webhook: 'http://monitor.shop/x', allow: [10.0.0.0/8] }")
	}
}

func TestNotifyCommands(t *testing.T) {
	t.Setenv("PAGER_LINE", `go -H "a b"`)
	for _, c := range []struct {
		value        string
		args         []string
		inFileFolder bool
		warns        bool
	}{
		{value: `go -H "a b"`, args: []string{"go", "-H", "a b"}},
		{value: `env:PAGER_LINE`, args: []string{"go", "-H", "a b"}},
		{value: `${PAGER_LINE} ${KEPT}`, args: []string{"go", "-H", "a b", "${KEPT}"}},
		{value: `go https://a.example/?b=1&c=2`, args: []string{"go", "https://a.example/?b=1&c=2"}, warns: true},
		{value: `go bob's team`, args: []string{"go", "bob's", "team"}, warns: true},
		{value: `[go, -H, a b]`, args: []string{"go", "-H", "a b"}, inFileFolder: true},
		{value: `{ command: go -H "a b" }`, args: []string{"go", "-H", "a b"}, inFileFolder: true},
	} {
		config := mustLoad(t, "notify: "+c.value)
		want := &command.Command{Args: c.args}
		if c.inFileFolder {
			want.Dir = filepath.Dir(config.File)
		}
		require.Equal(t, want, config.Notify, c.value)
		require.Equal(t, c.warns, len(config.Warnings) > 0, c.value)
	}
}

const heartbeatWithKeys = `heartbeat: { webhook: "https://a.example/hunter2", proxy: "http://me:hunter2@proxy.corp:3128", headers: { X-Key: env:KEY } }`

func TestKeysOfADestinationAreListedWithoutSecrets(t *testing.T) {
	t.Setenv("KEY", "hunter2")
	values := map[string]any{}
	for _, s := range mustLoad(t, heartbeatWithKeys).Settings() {
		values[s.Name] = s.Value
	}
	require.Equal(t, "https://a.example/...", values["heartbeat.webhook"])
	require.Equal(t, "http://proxy.corp:3128", values["heartbeat.proxy"])
	require.NotContains(t, values, "heartbeat.attempts")
	require.NotContains(t, fmt.Sprint(values), "hunter2")

	serve, err := Load(Input{Service: Serve, Flags: map[string][]string{"notify": {"https://a.example/hunter2"}}})
	require.NoError(t, err)
	shown, err := json.Marshal(serve.Settings())
	require.NoError(t, err)
	require.Contains(t, string(shown), `"notify","value":"https://a.example/..."`)
}

// TestFlagReplacesTheKeysOfADestination: the file's headers must not reach another server.
func TestFlagReplacesTheKeysOfADestination(t *testing.T) {
	t.Setenv("KEY", "hunter2")
	hook := mustLoad(t, heartbeatWithKeys, "heartbeat=https://b.example").Heartbeat.(*webhook.Webhook)
	require.Equal(t, "https://b.example", hook.URL)
	require.Empty(t, hook.Headers)
	require.Empty(t, hook.Proxy)
}

func TestKeysOfADestinationRequireARestart(t *testing.T) {
	t.Setenv("KEY", "first")
	running := mustLoad(t, heartbeatWithKeys)
	require.NoError(t, running.CheckReloadable(mustLoad(t, heartbeatWithKeys)))
	t.Setenv("KEY", "second")
	require.ErrorContains(t, running.CheckReloadable(mustLoad(t, heartbeatWithKeys)), "heartbeat: changing this requires a restart")
}
