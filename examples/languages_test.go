// Package examples tests the worked examples in other languages, where their runtimes
// are there: an application writes orders, outlog delivers them, and a receiver and a
// worker of the same language take them.
package examples

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/service/run"
	"outlog/internal/source/appfile"
)

// builtIn is the directory of built, "" until a test needs that.
var builtIn string

// built is the program under test.
var built = sync.OnceValues(func() (_ string, err error) {
	builtIn, err = os.MkdirTemp("", "outlog-examples-")
	if err != nil {
		return "", err
	}
	path := filepath.Join(builtIn, "outlog")
	out, err := exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", path, "..").CombinedOutput()
	if err != nil {
		err = errors.New(string(out))
	}
	return path, err
})

func TestMain(m *testing.M) {
	status := m.Run()
	_ = os.RemoveAll(builtIn)
	os.Exit(status)
}

// place is a copy of an example's directory, in which its programs run.
type place struct {
	t   *testing.T
	dir string
	env []string
	// pullPath follows outlog's address in the argument of a worker that uses no client.
	pullPath string
}

func newPlace(t *testing.T, example string) *place {
	p := &place{t: t, dir: t.TempDir(), env: os.Environ()}
	require.NoError(t, os.CopyFS(p.dir, os.DirFS(example)))
	return p
}

// begin starts a program and returns what it prints, line by line. It ends with the test.
func (p *place) begin(name string, args ...string) *bufio.Scanner {
	p.t.Helper()
	cmd := exec.CommandContext(p.t.Context(), name, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 20 * time.Second
	cmd.Dir, cmd.Env = p.dir, p.env
	var errs bytes.Buffer
	cmd.Stderr = &errs
	out, err := cmd.StdoutPipe()
	require.NoError(p.t, err)
	require.NoError(p.t, cmd.Start())
	p.t.Cleanup(func() {
		_ = cmd.Wait()
		if p.t.Failed() {
			p.t.Logf("%s %v: %s", name, args, errs.String())
		}
	})
	return bufio.NewScanner(out)
}

// do runs a program to its end and returns what it prints.
func (p *place) do(name string, args ...string) string {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir, cmd.Env = p.dir, p.env
	out, err := cmd.CombinedOutput()
	require.NoError(p.t, err, "%s %v: %s", name, args, out)
	return string(out)
}

// next are the next n lines without the event ids that they begin with.
func next(t *testing.T, lines *bufio.Scanner, n int) (list []string) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for len(list) < n && lines.Scan() {
			if id, rest, _ := strings.Cut(lines.Text(), " "); len(id) == ulid.EncodedSize { // Django's server prints other lines too
				list = append(list, strings.NewReplacer(" ", "", "'", `"`).Replace(rest))
			}
		}
	}()
	select {
	case <-done:
	case <-time.After(testkit.Limit):
		t.Fatal("no more events came")
	}
	return list
}

// deliver runs an example: order places three orders, receiver and worker take them.
func (p *place) deliver(order, receiver, worker []string) {
	testkit.NeedsPrograms(p.t, "sh")
	t := p.t
	outlog, err := built()
	require.NoError(t, err)
	port := strconv.Itoa(testkit.FreePort(t))
	config, err := os.ReadFile(filepath.Join(p.dir, run.FileName))
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(p.dir, run.FileName), bytes.ReplaceAll(config, []byte(":3000"), []byte(":"+port)), 0o600))
	p.env = append(p.env, "WEBHOOK_SECRET="+strings.TrimSpace(p.do(outlog, "secret", "crm")), "PYTHONDONTWRITEBYTECODE=1")

	p.do(order[0], append(order[1:], "1")...)
	received := p.begin(receiver[0], append(receiver[1:], port)...)
	ready := p.begin(outlog, "run", "--http", "127.0.0.1:0")
	require.True(t, ready.Scan())
	var document struct{ Event, HTTP, Dir string }
	require.NoError(t, json.Unmarshal(ready.Bytes(), &document))
	require.Equal(t, "app.db.outlog", document.Dir)
	worked := p.begin(worker[0], append(worker[1:], "http://"+document.HTTP+p.pullPath)...)
	p.do(order[0], append(order[1:], "2")...)

	want := []string{`OrderPlaced1{"customer":"ada","qty":1}`, `OrderPlaced2{"customer":"ada","qty":1}`, `OrderPlaced3{"customer":"ada","qty":2}`}
	require.ElementsMatch(t, want, next(t, received, 3))
	require.ElementsMatch(t, want, next(t, worked, 3))
	require.Contains(t, p.do(outlog, "status"), "reports")

	// The receiver accepts a request during a rotation, and refuses one with another secret.
	p.env = append(p.env, "OTHER=whsec_"+strings.Repeat("QUFB", 12))
	for secrets, answer := range map[string]string{"env:OTHER, env:WEBHOOK_SECRET": "accepted", "env:OTHER": "401 Unauthorized"} {
		text := "database: app.db\ndeliver: { crm: { webhook: 'http://localhost:" + port + "/hook', secrets: [" + secrets + "] } }\n"
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, "rotation.yaml"), []byte(text), 0o600))
		require.Contains(t, p.do("sh", "-c", `"$0" send-test crm --file rotation.yaml || true`, outlog), answer)
	}
}

// needs skips the test unless a program succeeds with arguments that load its libraries.
func needs(t *testing.T, program string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
		t.Skipf("the test needs `%s %s` to work: %v %s", program, strings.Join(args, " "), err, out)
	}
}

// newPython returns the Python example, which imports the client from this repository.
func newPython(t *testing.T) *place {
	client, err := filepath.Abs("../clients/python")
	require.NoError(t, err)
	p := newPlace(t, "python")
	p.env = append(p.env, "PYTHONPATH="+client)
	return p
}

// TestDjangoModelIsThatOfInit keeps the example and `outlog init --for django` the same.
func TestDjangoModelIsThatOfInit(t *testing.T) {
	printed, err := appfile.Definition("django")
	require.NoError(t, err)
	_, model, ok := strings.Cut(printed, "class Outbox")
	require.True(t, ok)
	example, err := os.ReadFile("python/django/shop/models.py")
	require.NoError(t, err)
	require.Contains(t, string(example), model)
}

func TestPython(t *testing.T) {
	needs(t, "python3", "-c", "import sqlite3")
	newPython(t).deliver([]string{"python3", "shop.py"}, []string{"python3", "receiver.py"}, []string{"python3", "-u", "worker.py"})
}

// TestPHP also has the receiver fail: that must not count as done, whatever PHP's settings are.
func TestPHP(t *testing.T) {
	t.Attr(testkit.SkipAttr, testkit.SkipExpected) // `.ci/full orms` installs PHP.
	needs(t, "php", "-r", `new PDO("sqlite::memory:");`)
	server := `exec php -d display_errors=1 -S "127.0.0.1:$0" receiver.php`
	p := newPlace(t, "php")
	p.pullPath = "/pull/reports"
	port := strconv.Itoa(testkit.FreePort(t))
	p.begin("sh", "-c", server, port) // without its secret
	require.Eventually(t, func() bool {
		answer, err := http.Post("http://127.0.0.1:"+port, "application/json", strings.NewReader("{}"))
		if err != nil {
			return false
		}
		require.NoError(t, answer.Body.Close())
		return answer.StatusCode == http.StatusInternalServerError
	}, testkit.Limit, 10*time.Millisecond)
	p.deliver([]string{"php", "shop.php"}, []string{"sh", "-c", server}, []string{"php", "worker.php"})
}

// TestDjango: the migration that Django makes of the model has a table that outlog takes.
// OUTLOG_TEST_DJANGO names a Python that has Django, if python3 has none.
func TestDjango(t *testing.T) {
	python := "python3"
	if other := os.Getenv("OUTLOG_TEST_DJANGO"); other != "" {
		python = other
	}
	t.Attr(testkit.SkipAttr, testkit.SkipExpected) // `.ci/run clients` installs Django.
	needs(t, python, "-c", "import django; assert django.VERSION >= (5, 1)")
	p := newPython(t)
	require.NoError(t, os.CopyFS(p.dir, os.DirFS("python/django")))
	p.do(python, "manage.py", "makemigrations", "--check", "--dry-run")
	p.do(python, "manage.py", "migrate")
	p.deliver([]string{python, "manage.py", "order"}, []string{python, "manage.py", "runserver", "--noreload", "--skip-checks"}, []string{python, "-u", "worker.py"})
}

// TestNode needs better-sqlite3 and the built client, in examples/node/node_modules or in
// the directory that OUTLOG_TEST_NODE_MODULES names.
func TestNode(t *testing.T) {
	modules, err := filepath.Abs("node/node_modules")
	require.NoError(t, err)
	if other := os.Getenv("OUTLOG_TEST_NODE_MODULES"); other != "" {
		modules = other
	}
	if _, err := os.Stat(filepath.Join(modules, "outlog")); err != nil {
		testkit.RunsElsewhere(t, "the package outlog is not installed; `.ci/run clients` runs this test")
	}
	p := &place{t: t, dir: t.TempDir(), env: os.Environ()}
	files, err := filepath.Glob("node/*.*")
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(filepath.Join(p.dir, filepath.Base(file)), text, 0o600))
	}
	require.NoError(t, os.Symlink(modules, filepath.Join(p.dir, "node_modules")))
	p.deliver([]string{"node", "shop.js"}, []string{"node", "receiver.js"}, []string{"node", "worker.js"})
}

// TestComposeSharesTheFolder of the database between the containers that use it, which
// run as the same user.
func TestComposeSharesTheFolder(t *testing.T) {
	f, err := os.Open("compose/compose.yaml")
	require.NoError(t, err)
	defer f.Close()
	text, err := io.ReadAll(f)
	require.NoError(t, err)
	var compose struct {
		Services map[string]struct {
			User    string
			Volumes []string
		}
	}
	require.NoError(t, yaml.Unmarshal(text, &compose))
	for _, name := range []string{"app", "outlog"} {
		require.Contains(t, compose.Services[name].Volumes, "./data:/data")
		require.Equal(t, compose.Services["app"].User, compose.Services[name].User)
	}
	t.Setenv("WEBHOOK_SECRET", "whsec_"+strings.Repeat("QUFB", 12))
	config, err := run.Read("compose/outlog.yaml")
	require.NoError(t, err)
	require.Equal(t, []string{"/data/app.db"}, config.Databases)
}
