package main

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWheelVersion(t *testing.T) {
	for version, want := range map[string]string{
		"1.2.3":      "1.2.3",
		"1.2.3-RC.1": "1.2.3.dev0+rc.1",
		"0.0.0-20261226070000-0123456789ab+dirty": "0.0.0.dev0+20261226070000.0123456789ab.dirty",
	} {
		require.Equal(t, want, wheelVersion(version))
	}
}

func TestVersionOfPackages(t *testing.T) {
	for ofModule, want := range map[string]string{
		"v1.2.3":                             `^1\.2\.3$`,
		"v0.0.0-20261226070000-0123456789ab": `^(0\.[1-9]\d*|[1-9]\d*\.\d+)\.\d+-20261226070000-0123456789ab$`,
	} {
		version, err := versionOf("../../..", ofModule)
		require.NoError(t, err)
		require.Regexp(t, want, version)
	}
	_, err := versionOf("../../..", "(devel)")
	require.ErrorContains(t, err, "git clone")
}

func TestEveryTargetHasAWheel(t *testing.T) {
	for target := range strings.FieldsSeq(allTargets) {
		require.Contains(t, wheelPlatforms, target)
	}
}

func TestPackagedReadmesHaveNoDeadLinks(t *testing.T) {
	for _, client := range []string{"python", "node"} {
		readme, err := clientReadme("../../..", client)
		require.NoError(t, err)

		require.Contains(t, readme, "what both clients do (`docs/reference/clients.md`)")
		require.NotRegexp(t, `\]\([^#):][^):]*\)`, readme, "a relative link")
	}
}

// project is an empty folder in which a user follows a page of the manual.
type project struct {
	t    *testing.T
	dir  string
	page string
}

// newProject makes the folder, with the release's files in ./dist. Its reader has some pages of the manual.
func newProject(t *testing.T, release string, pages ...string) project {
	if runtime.GOARCH != "amd64" {
		t.Skip("the manual names the files for amd64")
	}
	p := project{t: t, dir: t.TempDir()}
	for _, page := range pages {
		text, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", page))
		require.NoError(t, err)
		p.page += strings.ReplaceAll(string(text), "VERSION", "1.98.7")
	}
	require.NoError(t, os.Symlink(release, filepath.Join(p.dir, "dist")))
	return p
}

// find returns the first group of the first match in the page.
func (p project) find(pattern string) string {
	m := regexp.MustCompile(pattern).FindStringSubmatch(p.page)
	require.NotNil(p.t, m, pattern)
	return m[1]
}

func (p project) sh(script string) string {
	return command(p.t, "sh", "-ec", `cd "$0"; `+script, p.dir)
}

// save writes the block of the page that contains a text to a file.
func (p project) save(name, containing string) {
	block := p.find("(?s)```\\w+\n([^`]*" + regexp.QuoteMeta(containing) + "[^`]*)```")
	require.NoError(p.t, os.WriteFile(filepath.Join(p.dir, name), []byte(block), 0o600))
}

// followPython installs the wheel and runs the test of clients/python/README.md. OUTLOG_TEST_PYTHON names
// a Python that has pytest.
func followPython(t *testing.T, release string) {
	python := os.Getenv("OUTLOG_TEST_PYTHON")
	if python == "" {
		t.Skip("OUTLOG_TEST_PYTHON is not set")
	}
	p := newProject(t, release, "guide/03-python.md", "../clients/python/README.md")
	p.sh(python + " -m venv --system-site-packages venv")
	const activate = ". venv/bin/activate; "
	p.sh(activate + p.find(`(?m)^(pip install \./dist.*)$`))
	require.Contains(t, p.sh(activate+"outlog version"), "v1.98.7")
	require.Contains(t, p.sh("cat venv/lib/*/site-packages/outlog-*/METADATA"), "\n\n# outlog for Python\n")
	p.save("test_orders.py", "def test_order_is_shipped")
	require.Contains(t, p.sh("venv/bin/python -m pytest"), "1 passed", "the fixture finds the binary without PATH")
}

// followNode installs the two packages and runs the test of clients/node/README.md. It borrows the
// better-sqlite3 from OUTLOG_TEST_NODE_MODULES.
func followNode(t *testing.T, release string) {
	modules := os.Getenv("OUTLOG_TEST_NODE_MODULES")
	if modules == "" {
		t.Skip("OUTLOG_TEST_NODE_MODULES is not set")
	}
	p := newProject(t, release, "guide/04-node.md", "../clients/node/README.md")
	p.sh(`echo '{"type": "module"}' >package.json; export npm_config_offline=true; ` + p.find(`(?m)^(npm install \./dist.*)$`))
	require.Contains(t, p.sh(p.find(`(?m)^(npx .*version)$`)), "v1.98.7")
	require.FileExists(t, filepath.Join(p.dir, "node_modules", "outlog", "README.md"))
	require.Equal(t, "2\n", p.sh("node_modules/.bin/outlog no-such-command 2>/dev/null || echo $?"))

	run := exec.CommandContext(t.Context(), "node_modules/.bin/outlog", "run", "--dir", "events", "--http", "127.0.0.1:0")
	run.Dir = p.dir
	out, err := run.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, run.Start())
	require.True(t, bufio.NewScanner(out).Scan())
	require.NoError(t, run.Process.Signal(syscall.SIGTERM))
	require.NoError(t, run.Wait(), "the signal reaches the binary, which stops cleanly")

	require.NoError(t, os.Symlink(filepath.Join(modules, "better-sqlite3"), filepath.Join(p.dir, "node_modules", "better-sqlite3")))
	p.save("orders.test.js", "an order is shipped after a failure")
	require.Contains(t, p.sh("node --test orders.test.js"), "pass 1")
}
