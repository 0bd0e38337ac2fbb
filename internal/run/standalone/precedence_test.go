package standalone

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/run/installation"
	"outlog/node"
)

// TestWhichSettingsACommandFinds: each file has a target that is named after it, so the output of a
// command shows which file it has read. "-" stands for none.
func TestWhichSettingsACommandFinds(t *testing.T) {
	testkit.NeedsPrograms(t, "true")
	for _, c := range testkit.Sample([]struct {
		name                 string
		files                string // NAME=FILE:DIR, a configuration with the target from-NAME
		started              string // the flags of an earlier run
		then                 func(t *testing.T)
		flags                string
		check, config, start string
	}{
		{name: "nothing", check: "-", config: "-", start: "-"},
		{name: "the file here, before the first start", files: "here=outlog.yaml:log", check: "here", config: "here", start: "here"},
		{name: "outlog.yaml before outlog.yml", files: "here=outlog.yaml:log short=outlog.yml:log", check: "here", config: "here", start: "here"},
		{name: "--file first", files: "here=outlog.yaml:log named=x.yaml:log", started: "--file outlog.yaml", flags: "--file x.yaml", check: "named", config: "named", start: "named"},
		{name: "flags for a whole service", files: "here=outlog.yaml:log", flags: "--db app.db --webhook https://a.example", check: "-", config: "-", start: "-"},
		{name: "a variable for the database", files: "here=outlog.yaml:log", then: func(t *testing.T) { t.Setenv("OUTLOG_RUN_DB", "app.db") }, check: "here", config: "here", start: "here"},
		{name: "the file here, while stopped", files: "here=outlog.yaml:log last=x.yaml:log", started: "--file x.yaml", check: "here", config: "here", start: "here"},
		{name: "the running service", files: "here=outlog.yaml:log last=x.yaml:log", started: "--file x.yaml", then: ownLog, check: "here", config: "last", start: "here"},
		{name: "the last start", files: "last=x.yaml:log", started: "--file x.yaml", flags: "--dir log", check: "last", config: "last", start: "-"},
		{name: "the last start of another log", files: "here=outlog.yaml:other last=x.yaml:log", started: "--file x.yaml", flags: "--dir log", check: "here", config: "last", start: "here"},
		{name: "a moved folder", files: "moved=a/outlog.yaml:log", started: "--file a/outlog.yaml", then: func(t *testing.T) { require.NoError(t, os.Rename("a", "b")) },
			flags: "--dir b/log", check: "moved", config: "moved", start: "-"},
		{name: "the installed service, before its first start", files: "installed=etc/outlog.yaml:log", check: "installed", config: "-", start: "-"},
		{name: "the installed service", files: "installed=etc/outlog.yaml:log", started: "--file etc/outlog.yaml", check: "installed", config: "installed", start: "-"},
		{name: "the file here before the installed one", files: "here=outlog.yaml:log installed=etc/outlog.yaml:log", started: "--file etc/outlog.yaml", check: "here", config: "here", start: "here"},
	}) {
		t.Run(c.name, func(t *testing.T) {
			enterWorkingDir(t, nil)
			installed := installation.InstalledFile
			t.Cleanup(func() { installation.InstalledFile = installed })
			installation.InstalledFile = platform.Absolute("etc/outlog.yaml")
			require.NoError(t, os.WriteFile("app.db", nil, 0o600))
			for entry := range strings.FieldsSeq(c.files) {
				name, place, _ := strings.Cut(entry, "=")
				file, dir, _ := strings.Cut(place, ":")
				require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
				require.NoError(t, os.WriteFile(file, []byte("dir: "+dir+"\ndeliver: { from-"+name+": { command: [\"true\"] } }\n"), 0o600))
			}
			if c.started != "" {
				started := call(t, t.Context(), "run --once "+c.started)
				require.Zero(t, started.status, started.stderr)
			}
			if c.then != nil {
				c.then(t)
			}
			read := func(command string) string {
				said := call(t, t.Context(), command+" "+c.flags)
				return cmp.Or(strings.TrimPrefix(targetOfFile.FindString(said.stdout), "from-"), "-")
			}
			require.Equal(t, c.check, read("check"), "check")
			require.Equal(t, c.config, read("config"), "config")

			flags := &runFlags{}
			for words := strings.Fields(c.flags); len(words) > 0; words = words[2:] {
				if words[0] == "--file" {
					flags.File = words[1]
				} else {
					flags.flagValues()[words[0][2:]] = words[1:2]
				}
			}
			start := "-"
			if config, err := flags.loadForRun(); err == nil && config.File != "" {
				start = strings.TrimPrefix(config.Targets[0].Name, "from-")
			}
			require.Equal(t, c.start, start, "run")
		})
	}
}

var targetOfFile = regexp.MustCompile(`from-\w+`)

// ownLog makes the log look as if its service were running.
func ownLog(t *testing.T) {
	n, err := node.Open(t.Context(), node.Options{Dir: "log", NoBroker: true})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
}
