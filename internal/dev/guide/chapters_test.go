//go:build unix

package guide

import (
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestGuide follows the README and each chapter, with free ports in place of the page's. A block's
// language says what the reader does with it:
//
//   - console: run each line that begins with $, and compare its output with the lines below it;
//   - text: find these lines in the output of a program that is running;
//   - sh, go: nothing. These install outlog, which the tests of internal/dev/release and
//     repo.TestInstallAsGuideSays do, or they need Docker;
//   - none: nothing. This is a diagram, or output that TestReadmeShowsTheDemo checks;
//   - any other: save it in the file that its first line names.
func TestGuide(t *testing.T) {
	testkit.NeedsPrograms(t, "sqlite3", "python3", "curl", "openssl", "cat", "cp", "env", "mkdir", "rm", "touch")
	pages, err := filepath.Glob(root + "/docs/guide/*.md")
	require.NoError(t, err)
	require.Len(t, pages, 10)
	client, err := filepath.Abs(root + "/clients/python")
	require.NoError(t, err)
	freePort := func() string { return strconv.Itoa(testkit.FreePort(t)) }
	parent, console := testkit.RealTempDir(t), freePort()
	ports := strings.NewReplacer("7117", console, "7118", freePort(), "3000", freePort(), "8443", freePort())
	for _, page := range append(pages, root+"/docs/fleet/quickstart.md", root+"/README.md") {
		t.Run(filepath.Base(page), func(t *testing.T) {
			if strings.HasSuffix(page, "node.md") {
				modules := os.Getenv("OUTLOG_TEST_NODE_MODULES")
				if modules == "" {
					testkit.RunsElsewhere(t, "`.ci/run clients` runs this chapter")
				}
				require.NoError(t, os.Symlink(modules, filepath.Join(parent, "node_modules")))
			}
			text, err := os.ReadFile(page)
			require.NoError(t, err)
			r := &reader{shell: newShell(t, parent), found: map[string]int{}}
			r.env = append(r.env, "OUTLOG_HTTP=127.0.0.1:"+console, "PYTHONPATH="+client, "PYTHONDONTWRITEBYTECODE=1")
			r.follow(ports.Replace(string(text)))
		})
	}
}

// TestReadmeShowsTheDemo: the demo prints the lines that follow the README's first commands.
func TestReadmeShowsTheDemo(t *testing.T) {
	testkit.OnlyWhole(t)
	readme, err := os.ReadFile(root + "/README.md")
	require.NoError(t, err)
	excerpt := block.FindAllStringSubmatch(string(readme), 2)[1][2]

	got, err := newShell(t, t.TempDir()).run("outlog demo")
	require.NoError(t, err, got)

	withGaps := "…\n" + strings.ReplaceAll(excerpt, "\n", "\n…\n")
	require.True(t, matches(withGaps, got), "the README shows:\n%s\nbut the demo prints:\n%s", excerpt, got)
}

var (
	block       = regexp.MustCompile("(?s)```(\\w*)\n(.*?)```")
	listingName = regexp.MustCompile(`^(?:#|//|--) (Add to )?([\w.]+)\n`)
	newFolder   = regexp.MustCompile(`^mkdir \w+ && cd (\w+)$`)
	keepsOn     = regexp.MustCompile(` +# (in its own terminal|stop it with Ctrl-C)$`)
	// A command that only looks is repeated until it shows what the page does, because a reader is slower than outlog.
	onlyLooks = regexp.MustCompile(`^(cat |outlog (targets|deliveries|explain|status|sites --)|outlog resend .* --since \w+$)`)
)

// reader follows one page.
type reader struct {
	*shell
	terminals []*testkit.Lines
	found     map[string]int // how often the page has shown each text
}

func (r *reader) follow(page string) {
	for _, b := range block.FindAllStringSubmatch(page, -1) {
		switch language, body := b[1], b[2]; language {
		case "sh", "go", "":
		case "console":
			for _, step := range strings.Split("\n"+body, "\n$ ")[1:] {
				line, want, _ := strings.Cut(step, "\n")
				r.do(line, strings.TrimSpace(want))
			}
		case "text":
			r.awaitOutput(body)
		default:
			r.save(body)
		}
	}
}

func (r *reader) do(line, want string) {
	if m := newFolder.FindStringSubmatch(line); m != nil {
		r.dir = filepath.Join(r.dir, m[1])
		require.NoError(r.t, os.Mkdir(r.dir, 0o700))
		return
	}
	what := "$ " + line + "\nshould print:\n" + want
	fits := func(got string) bool { return matches(want, got) }
	switch {
	case keepsOn.MatchString(line):
		out := r.start(keepsOn.ReplaceAllString(line, ""))
		r.terminals = append(r.terminals, out)
		await(r.t, what, out.String, fits)
	case onlyLooks.MatchString(line):
		await(r.t, what, func() string { got, _ := r.run(line); return got }, fits)
	default:
		got, err := r.run(line)
		require.NoError(r.t, err, "$ %s\n%s", line, got)
		require.True(r.t, fits(got), "%s\nbut it prints:\n%s", what, got)
	}
}

// awaitOutput waits until a running program has printed a text once more.
func (r *reader) awaitOutput(text string) {
	all := func() (printed string) {
		for _, out := range r.terminals {
			printed += out.String()
		}
		return printed
	}
	r.found[text]++
	await(r.t, "a program should print:\n"+text, all, func(got string) bool { return strings.Count(got, text) == r.found[text] })
}

func (r *reader) save(listing string) {
	m := listingName.FindStringSubmatch(listing)
	require.NotNil(r.t, m, "the listing does not name its file:\n%s", listing)
	path := filepath.Join(r.dir, m[2])
	if m[1] != "" {
		old, err := os.ReadFile(path)
		require.NoError(r.t, err)
		listing = string(old) + listing
	}
	require.NoError(r.t, os.WriteFile(path, []byte(listing), 0o600))
}

// matches compares output with a page. There … stands for any text within a line, or alone for any
// lines, and the width of columns does not count.
func matches(want, got string) bool {
	pattern := ""
	for line := range strings.Lines(want) {
		if line = strings.Join(strings.Fields(line), " "); line == "…" {
			pattern += `(?:.*\n)*`
		} else {
			pattern += strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*") + `\n`
		}
	}
	plain := ""
	for line := range strings.Lines(got) {
		plain += strings.Join(strings.Fields(line), " ") + "\n"
	}
	return regexp.MustCompile(`\A` + pattern + `\z`).MatchString(plain)
}

func TestMatches(t *testing.T) {
	const got = "TARGET  STATE\ncrm     failing\n"
	for want, fits := range map[string]bool{"TARGET STATE\ncrm …": true, "…\ncrm failing\n…": true, "TARGET …": false, "…\ncrm dead": false, "": false} {
		require.Equal(t, fits, matches(want, got), want)
	}
}
