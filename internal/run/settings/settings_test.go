package settings

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/deliver/command"
	"outlog/internal/deliver/kind"
	"outlog/internal/dev/testkit"
)

var update = flag.Bool("update", false, "rewrite docs/reference/settings.md")

func TestReferencePage(t *testing.T) {
	const page = "../../../docs/reference/settings.md"
	if *update {
		require.NoError(t, os.WriteFile(page, []byte(Reference()), 0o644))
	}
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	require.Equal(t, Reference(), string(text), "run `go test ./internal/run/settings -update`")
}

// load reads text as outlog.yaml, with flags in the form name=value.
func load(t *testing.T, text string, flags ...string) (*Config, error) {
	t.Helper()
	in := Input{Service: Run, File: filepath.Join(t.TempDir(), "outlog.yaml"), Flags: map[string][]string{}}
	require.NoError(t, os.WriteFile(in.File, []byte(text), 0o600))
	for _, f := range flags {
		name, value, _ := strings.Cut(f, "=")
		in.Flags[name] = append(in.Flags[name], value)
	}
	return Load(in)
}

func mustLoad(t *testing.T, text string, flags ...string) *Config {
	t.Helper()
	c, err := load(t, text, flags...)
	require.NoError(t, err, text)
	return c
}

// sample returns a valid value of a row that is not its default.
func sample(t *testing.T, r *Row) string {
	switch {
	case r.Key == "log_level":
		return "warn"
	case r.Type == Choice:
		return r.Values[len(r.Values)-1]
	case r.Type == Bool:
		return "yes"
	case r.Type == Int || r.Type == Size || r.Type == Duration:
		return cmp.Or(r.Max, r.Min, map[Type]string{Duration: "7m"}[r.Type], "7")
	case r.Type == Expression:
		return ".sample"
	case r.Type == File:
		return os.Args[0]
	case r.Type == Recipient, r.Type == Destination:
		return "https://example.com/sample"
	}
	return "/sample"
}

// TestEverySettingReachesItsField: each setting reaches a field of its own by key, variable and flag, and a reload
// notices a change of it.
func TestEverySettingReachesItsField(t *testing.T) {
	empty := mustLoad(t, "{}")
	for _, r := range Rows(Run) {
		t.Run(r.name(), func(t *testing.T) {
			require.True(t, strings.HasSuffix(r.Help, "."))
			text, written := sample(t, r), "'"+sample(t, r)+"'"
			switch r.Type {
			case Secret:
				t.Setenv("SAMPLE", text)
				written = "env:SAMPLE"
			case Columns:
				written = "{ type: kind }"
			case Tables:
				written = "{ users: { columns: all } }"
			case Schedules: // A reload applies them.
				require.Len(t, mustLoad(t, `schedules: { a: { cron: "@every 1h" } }`).Schedules, 1)
				return
			}
			var loaded []*Config
			if r.Key != "" {
				c := mustLoad(t, strings.Replace(r.Key, ".", ":\n  ", 1)+": "+written)
				changed := Errors(empty.CheckReloadable(c))
				require.Len(t, changed, 1, "exactly one field changes")
				require.Equal(t, r.Key, changed[0].Key)
				loaded = append(loaded, c)
			}
			if r.Flag != "" {
				loaded = append(loaded, mustLoad(t, "{}", r.Flag+"="+text))
			}
			if variable := r.Variable(Run); variable != "" {
				t.Setenv(variable, text)
				loaded = append(loaded, mustLoad(t, "{}"))
			}
			for _, c := range loaded {
				require.NotEqual(t, r.Field(empty), r.Field(c))
				require.Equal(t, r.Field(loaded[0]), r.Field(c))
			}
		})
	}
}

// TestDefaultsOfTargets compares the table with the defaults of package deliver.
func TestDefaultsOfTargets(t *testing.T) {
	c := mustLoad(t, "deliver: { a: { webhook: 'https://a.example' }, b: { pull: true } }")
	hook, pull := c.Targets[0], c.Targets[1]
	require.Equal(t, []any{deliver.DefaultConcurrency, deliver.DefaultPullConcurrency, deliver.DefaultAttempts, kind.DefaultTimeout},
		[]any{hook.Concurrency, pull.Concurrency, hook.MaxAttempts, hook.Timeout})
	for _, r := range targetTable {
		if r.Key == "backoff" {
			first, longest, err := deliver.ParseBackoff(r.DefaultHelp)
			require.NoError(t, err)
			require.Equal(t, []time.Duration{deliver.DefaultBackoffMin, deliver.DefaultBackoffMax}, []time.Duration{first, longest})
		}
	}
}

func TestPrecedence(t *testing.T) {
	const file = "database: [a.db, b.db]\nhttp: file:1\nretention: 1h\ndeliver: { webhook: { webhook: 'https://file.example', attempts: 3 } }"
	require.Equal(t, "file:1", mustLoad(t, file).Access.Addr)
	t.Setenv("OUTLOG_HTTP", "variable:1")
	require.Equal(t, "variable:1", mustLoad(t, file).Access.Addr)
	c := mustLoad(t, file, "http=flag:1", "db=c.db", "webhook=https://flag.example")
	require.Equal(t, "flag:1", c.Access.Addr)
	require.Equal(t, []string{"c.db"}, c.Databases, "relative to the working directory")
	require.Len(t, c.Targets, 1)
	require.Equal(t, "https://flag.example", webhookOf(&c.Targets[0]).URL)
	require.Equal(t, 3, c.Targets[0].MaxAttempts)

	t.Setenv("OUTLOG_RETENTION", "2h")
	t.Setenv("OUTLOG_MAX_DISK", "1GB")
	c = mustLoad(t, file)
	require.Equal(t, time.Hour, c.Retention, "the variable is meant for serve")
	require.Zero(t, c.MaxDisk)
	require.Equal(t, []string{"OUTLOG_MAX_DISK applies only to outlog serve; for outlog run, set OUTLOG_RUN_MAX_DISK or the key max_disk"}, c.Warnings)
	t.Setenv("OUTLOG_RUN_RETENTION", "3h")
	t.Setenv("OUTLOG_RUN_TOKEN", "secret")
	c = mustLoad(t, file)
	require.Equal(t, 3*time.Hour, c.Retention)
	require.Contains(t, c.Warnings[0], "outlog does not read OUTLOG_RUN_TOKEN; did you mean OUTLOG_TOKEN?")
}

// TestZeroInConfigFileIsNotTheDefault: in the file, 0 must not silently mean the default. Released flags accept it.
func TestZeroInConfigFileIsNotTheDefault(t *testing.T) {
	_, err := load(t, "history_age: 0")
	require.ErrorContains(t, err, "must be at least 1h")
	require.Zero(t, mustLoad(t, "retention: 0\nmax_disk: 0", "history-age=0").HistoryAge)
}

// TestSharedVariables: run reads exactly the variables of serve that it read when it was released.
func TestSharedVariables(t *testing.T) {
	var shared []string
	for _, r := range Rows(Run) {
		if r.SharedVariable {
			shared = append(shared, strings.TrimPrefix(r.Variable(Run), "OUTLOG_"))
		}
	}
	require.ElementsMatch(t, strings.Fields("DIR SITE UPSTREAM NATS_URL NATS_CREDS HTTP NOTIFY TOKEN LOG_FORMAT LOG_LEVEL"), shared)
}

// TestCredentialFlags: the --nats flags reach the connection that the command line describes.
func TestCredentialFlags(t *testing.T) {
	for flags, want := range map[string][3]string{ // tokens of the stream, upstream and collect
		"nats-url=nats://a":                     {"t", "", ""},
		"upstream=nats://a":                     {"", "t", ""},
		"upstream=nats://a nats-url=nats://b":   {"t", "t", ""},
		"upstream=nats://a nats-listen=a:1":     {"t", "", ""},
		"collect=true nats-url=nats://a":        {"", "", "t"},
		"collect=false nats-url=nats://a":       {"t", "", ""},
		"collect=1 nats-url=n://a upstream=n:b": {"", "t", "t"},
	} {
		c := mustLoad(t, "{}", append(strings.Fields(flags), "nats-token=t")...)
		require.Equal(t, want, [3]string{c.NATS.Token, c.Upstream.Token, c.Collect.Token}, flags)
		require.Equal(t, want[0] != "", c.IsSet("nats"), flags)
	}
}

// TestEquivalentSpellingsLoadAlike: each file means the same as the plain one next to it.
func TestEquivalentSpellingsLoadAlike(t *testing.T) {
	testkit.NeedsPrograms(t, "sh")
	t.Setenv("HOST", "crm.example")
	t.Setenv("DAYS", "30")
	const hook = "deliver:\n  a:\n    webhook: https://crm.example\n"
	for _, c := range [][2]string{
		{"retention: 30 days", "retention: 720h"},
		{"retention: ${DAYS}d", "retention: 720h"},
		{"%YAML 1.2\n---\nretention: 2w", "retention: 336h"},
		{"standby: yes\nallow_network_fs: Off\nnats:\ntable: ''", "standby: true"},
		{"dir: /var/${HOST}", "dir: /var/crm.example"},
		{"table: d’achat", "table: 'd’achat'"},
		{"? table\n: |-\n  a", "table: a"},
		{"columns: { aggregate_type: { value: order } }", `columns: { aggregate_type: "'order'" }`},
		{"deliver: { a: { pull: yes } }", "deliver: { a: { pull: true } }"},
		{"deliver: { a: { pull: no, webhook: 'https://${HOST}', allow: [] } }", "deliver: { a: { webhook: 'https://${HOST}' } }"},
		{`deliver: { a: { command: 'sh -c "echo ${HOST} | cat" ""' } }`, "deliver: { a: { command: [sh, -c, 'echo ${HOST} | cat', ''] } }"},
		{"x-shell: &sh sh\ndeliver: { a: { command: [*sh, &n 010, *n] } }", "deliver: { a: { command: [sh, '010', '010'] } }"},
		{hook + "    headers: { A: !!str 010, B: &v 1.10, C: *v, D: env:HOST }", hook + "    headers: { A: '010', B: '1.10', C: '1.10', D: crm.example }"},
		{"x-a: &a { attempts: 2, timeout: 2s }\nx-b: &b { attempts: 3, timeout: 3s, from: 3 }\n" + hook + "    timeout: 4s\n    <<: [*a, *b]", hook + "    attempts: 2\n    timeout: 4s\n    from: 3"},
		{"x-h: &h { A: north, B: v2 }\n" + hook + "    headers:\n      <<: *h\n      A: south", hook + "    headers: { A: south, B: v2 }"},
		{"x-h: &h { X-Shop: north }\n" + hook + "    headers:\n      <<: *h\n      x-shop: south", hook + "    headers: { x-shop: south }"},
	} {
		got, want := mustLoad(t, c[0]), mustLoad(t, c[1])
		require.NoError(t, got.CheckReloadable(want), c[0])
		require.Equal(t, comparableTargets(want), comparableTargets(got), c[0])
	}
	c := mustLoad(t, "deliver: { 010: { webhook: 'https://a.example/$${HOST}' }, b: { command: [sh, '${HOST}', '$${HOST}'] } }")
	require.Equal(t, "010", c.Targets[0].Name)
	require.Equal(t, "https://a.example/${HOST}", webhookOf(&c.Targets[0]).URL)
	require.Equal(t, []string{"sh", "${HOST}", "$${HOST}"}, c.Targets[1].To.(*command.Command).Args)
}

func comparableTargets(c *Config) (list []deliver.Spec) {
	for _, t := range c.Targets {
		t.KnownSecrets, t.Reread, t.Redact = nil, nil, nil
		if dir := reflect.ValueOf(t.To).Elem().FieldByName("Dir"); dir.IsValid() {
			dir.SetString("")
		}
		list = append(list, t)
	}
	return list
}

func TestSecretsStayHidden(t *testing.T) {
	t.Setenv("PRIVATE", "hunter2")
	t.Setenv("OUTLOG_TOKEN", "hunter2")
	c := mustLoad(t, `
dir: /var/${PRIVATE}
nats: { url: "nats://a/?password=hunter2" }
deliver:
  a: { webhook: "https://a.example/hunter2?key=hunter2", headers: { Authorization: "Bearer ${PRIVATE}" } }
  b: { webhook: "https://b.example/bot${PRIVATE}/hunter2" }
  c: { webhook: "https://c.example/hunter2@hunter2" }
`, "webhook=https://d.example/hunter2", "notify=go --password hunter2", "upstream=nats://me:hunter2@hub")
	shown, err := json.Marshal([]any{c.Settings(), c.Overrides(), c.Redact(c.Redact("in " + c.Dir))})
	require.NoError(t, err)
	require.NotContains(t, string(shown), "hunter2")
	for _, want := range []string{"in /var/${PRIVATE}", "Bearer ${PRIVATE}", "https://a.example/...", "https://b.example/...${PRIVATE}", "nats://hub"} {
		require.Contains(t, string(shown), want)
	}
	require.Equal(t, "Bearer hunter2", webhookOf(&c.Targets[0]).Headers["Authorization"])
	require.Contains(t, c.Targets[0].KnownSecrets, "hunter2")

	t.Setenv("SHORT", "pin7")
	for _, text := range []string{"retention: ${PRIVATE}", "standby: ${SHORT}", "nats: { ca: '/${PRIVATE}' }", "deliver: { a: { pull: true, rate: '${SHORT}' } }"} {
		_, err := load(t, text)
		require.ErrorContains(t, err, "${", text)
		require.NotRegexp(t, "hunter2|pin7", err.Error())
	}
}

func TestRereadSeesANewSecret(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(path, []byte("old\n"), 0o600))
	c := mustLoad(t, fmt.Sprintf("deliver: { a: { webhook: 'https://a.example', headers: { Authorization: 'file:%s' } } }", path))
	require.NoError(t, os.WriteFile(path, []byte("n\x00"), 0o600))
	_, err := c.Targets[0].Reread()
	require.ErrorContains(t, err, "save it as UTF-8")
	require.NoError(t, os.WriteFile(path, []byte("\uFEFFnew\r\n"), 0o600))
	again, err := c.Targets[0].Reread()
	require.NoError(t, err)
	require.Equal(t, "new", webhookOf(&again).Headers["Authorization"])

	require.NoError(t, os.Truncate(path, 400<<20))
	_, err = again.Reread()
	require.ErrorContains(t, err, "larger than 1 MiB")
	_, err = Load(Input{Service: Run, File: path})
	require.ErrorContains(t, err, "larger than 1 MiB")
}

// TestBracesOfASecretAreNotQuoted in the warning or the error about an unknown placeholder.
func TestBracesOfASecretAreNotQuoted(t *testing.T) {
	t.Setenv("ADDRESS", "https://a.example/{private}")
	t.Setenv("KEY", "ab{private}cd")
	for _, target := range []string{
		"webhook: env:ADDRESS",
		"webhook: 'https://a.example/?key=${KEY}'",
		"webhook: 'https://a.example', headers: { X-Shop: env:KEY }",
		"mqtt: 'mqtts://a.example', topic: '${KEY}'",
	} {
		path := filepath.Join(t.TempDir(), "outlog.yaml")
		require.NoError(t, os.WriteFile(path, []byte("database: app.db\ndeliver: { a: { "+target+" } }"), 0o600))
		c, err := Load(Input{Service: Run, File: path})
		said := fmt.Sprint(err)
		if err == nil {
			said = strings.Join(c.Warnings, "\n")
		}
		require.Contains(t, said, "placeholder", target)
		require.NotContains(t, said, "private", target)
	}
}

func TestWarnings(t *testing.T) {
	testkit.NeedsPrograms(t, "sh")
	t.Setenv("A", "one-token")
	t.Setenv("B", "another-token")
	const hook = "deliver: { a: { webhook: 'https://a.example', "
	for text, want := range map[string]string{
		"token: env:A\nread_token: env:A":                          "same value as token",
		"token: env:A\npost_token: env:B":                          "",
		hook + "when: } }":                                         "filters nothing",
		hook + "when: '' } }":                                      "filters nothing",
		hook + "types: '${A}' } }":                                 "not expanded in types",
		hook + "headers: { X-Shop: $A } } }":                       "sent as typed",
		hook + "headers: { X-Shop: 'Shop env:A' } } }":             "sent as typed",
		hook + "headers: { X-Shop: '${A}', X-Price: $5 } } }":      "",
		"deliver: { '${A}': { pull: true } }":                      "not expanded in a target's name",
		"deliver: { a: { command: [sh, run.sh, '${A}'] } }":        "in an argument as typed",
		"deliver: { a: { command: [sh, -ec, 'echo ${A}'] } }":      "",
		hook + `body: '"Order {aggregate_id}"' } }`:                `write \(.aggregate_id)`,
		hook + `body: '{type}' } }`:                                "",
		hook + `headers: { X-Shop: '{payload.Shop ID}' } } }`:      "{payload.Shop ID} is sent as typed",
		"deliver: { a: { command: [sh, run.sh, '{type}'] } }":      "{type} is used as typed",
		"deliver: { a: { command: [sh, -c, 'jq {type}'] } }":       "",
		"deliver: { a: { webhook: 'https://a.example?to=#ops' } }": "write %23",
		"deliver: { a: { pull: true, types: Placed Paid } }":       "write [Placed, Paid]",
		"deliver: { a: { pull: true, types: [all] } }":             "does not match every type",
		"deliver: { a: { pull: true, types: 'Order*' } }":          "",
	} {
		warnings := strings.Join(mustLoad(t, text).Warnings, "\n")
		require.Contains(t, warnings, want, text)
		require.Equal(t, want == "", warnings == "", text)
	}
}

func TestBareMIsRefusedWhereItMayMeanMonths(t *testing.T) {
	for _, key := range []string{"retention", "forget"} {
		for value, want := range map[string]string{
			"6m":     "write 180d for months, or 360s for minutes",
			"6 m":    "write 180d",
			"1.5m":   "write 45d",
			"120m":   "write 3600d",
			"1m 15d": "write 30d",
		} {
			_, err := Load(Input{Service: Run, Flags: map[string][]string{key: {value}}})
			require.ErrorContains(t, err, want, "%s: %s", key, value)
		}
		for _, value := range []string{"180d", "360s", "6min", "6 minutes", "1h30m", "6m0s", "90000ms", "0m"} {
			require.Empty(t, mustLoad(t, key+": "+value).Warnings)
		}
	}
}

func TestOnlyJobsGetMoreThanTenMinutesAtAStop(t *testing.T) {
	config := mustLoad(t, "drain_timeout: 24h")

	require.Equal(t, 24*time.Hour, config.JobDrainTimeout)
	require.Equal(t, 10*time.Minute, config.DrainTimeout)
}

// FuzzParse: no text makes the parser panic, and every error says where it is.
func FuzzParse(f *testing.F) {
	for _, seed := range []string{"a: &a [*a]", "a: !!str", "&a", "*", "? [a]\n: b", "<<: a", "a: [b:c:d, e: f]", "a: {b: ${C}}", "a: |\n", "a: &b\nc: *b", "- - -", "\"\\", "a: !x"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := parseYAML("f", []byte(text)); err != nil {
			require.Len(t, Errors(err), 1)
		}
	})
}

// TestBackslashesInDoubleQuotes get a hint in each place for a path, whatever YAML makes of them.
func TestBackslashesInDoubleQuotes(t *testing.T) {
	for _, path := range []string{`C:\new\app.db`, `C:\Users\ada\app.db`, `C:\Users\Max`, `.\run.cmd`, `C:\shop\app.db`, `data\app.db`, `C:\Projects`, `C:\Logs`, `C:\x`, `C:\users`, `C:\`} {
		for _, place := range []string{
			`database: "PATH"`, `database: ["PATH"]`, `dir: "PATH"`, `token: "file:PATH"`,
			`deliver: { a: { command: ["PATH"] } }`, `deliver: { a: { command: "PATH" } }`, `deliver: { a: { webhook: "https://a.example", ca: "PATH" } }`,
		} {
			text := strings.Replace(place, "PATH", path, 1) + "\n"
			_, err := load(t, text)
			assert.ErrorContains(t, err, "single quotes", text)
		}
	}
}
