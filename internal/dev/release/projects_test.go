//go:build unix

package main

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestProjects follows the tutorials on four frameworks from an empty folder, and then
// runs the files of testdata in those projects. The section projects of .ci/full sets its variables.
func TestProjects(t *testing.T) {
	python, modules := os.Getenv("OUTLOG_TEST_FRAMEWORKS"), os.Getenv("OUTLOG_TEST_PROJECT_MODULES")
	if python == "" && modules == "" {
		t.Skip("`.ci/full projects` runs this test")
	}
	out := t.TempDir()
	require.NoError(t, release(taggedClone(t), out, []string{"linux/" + runtime.GOARCH}))

	t.Run("Django", func(t *testing.T) {
		w := newPythonWalkthrough(t, out, python)
		require.Contains(t, w.follow("A Django project"), "Ran 3 tests")
		require.Contains(t, w.run("python -m pytest --ds mysite.settings "+w.copy("test_django.py")), "3 passed")
	})
	t.Run("FastAPI", func(t *testing.T) {
		w := newPythonWalkthrough(t, out, python)
		require.Contains(t, w.follow("A FastAPI project"), "1 passed")
		require.Contains(t, w.run("python -m pytest "+w.copy("test_fastapi.py")), "2 passed")
	})
	t.Run("Express", func(t *testing.T) {
		w := newNodeWalkthrough(t, out, modules)
		require.Contains(t, w.follow("An Express project"), "2 passed")
		for _, module := range []string{"commonjs", "node16"} {
			w.run("npx tsc --noEmit --strict --skipLibCheck --esModuleInterop --target es2022 --module " + module + " " + w.copy("commonjs.ts"))
		}
	})
	t.Run("Prisma", func(t *testing.T) {
		w := newNodeWalkthrough(t, out, modules)
		require.Contains(t, w.follow("A Prisma project"), "1 passed")
		drivers := w.copy("drivers.test.ts")
		w.run("npx tsc --noEmit --strict --skipLibCheck --target es2022 --module nodenext server.ts shop.test.ts " + drivers)
		require.Contains(t, w.run("npx vitest run "+drivers), "6 passed")
		require.Contains(t, w.run("node --test "+w.copy("builtin.mjs")), "pass 1")
	})
}

// walkthrough is a project whose reader follows a chapter line by line. It departs from the page in three
// ways: it uses free ports, the frameworks are installed beforehand at pinned versions, and Prisma 6
// stands in for `prisma db push`.
type walkthrough struct {
	project
	env     []string
	address string // of the application
	outlog  string
}

func newWalkthrough(t *testing.T, release, port string, pages ...string) *walkthrough {
	w := &walkthrough{project: newProject(t, release, pages...), address: freeAddress(t), outlog: freeAddress(t)}
	_, free, _ := net.SplitHostPort(w.address)
	w.page = strings.NewReplacer(port, free,
		`work("reports", report)`, `work("reports", report, url="http://`+w.outlog+`")`,
		`flush=True))`, `flush=True), url="http://`+w.outlog+`")`,
		`'reported order', event.aggregate_id))`, `'reported order', event.aggregate_id), { url: 'http://`+w.outlog+`' })`,
		"\ndeliver:\n", "\nhttp: "+w.outlog+"\ndeliver:\n").Replace(w.page)
	return w
}

func newPythonWalkthrough(t *testing.T, release, python string) *walkthrough {
	if python == "" {
		t.Skip("OUTLOG_TEST_FRAMEWORKS is not set")
	}
	w, venv := newWalkthrough(t, release, "8000", "../examples/tutorials/django.md", "../examples/tutorials/fastapi.md", "guide/03-python.md"), t.TempDir()
	w.env = []string{"PIP_NO_INDEX=1", "PATH=" + venv + "/bin:" + filepath.Dir(python) + ":" + os.Getenv("PATH")}
	w.run(python + " -m venv --system-site-packages " + venv)
	w.run(w.find(`(?m)^(pip install \./dist.*)$`))
	return w
}

// newNodeWalkthrough puts the frameworks into the folder above the project, where Node and npx find them too.
func newNodeWalkthrough(t *testing.T, release, modules string) *walkthrough {
	if modules == "" {
		t.Skip("OUTLOG_TEST_PROJECT_MODULES is not set")
	}
	w := newWalkthrough(t, release, "3000", "../examples/tutorials/express.md", "../examples/tutorials/prisma.md", "guide/04-node.md")
	require.NoError(t, os.Symlink(modules, filepath.Join(filepath.Dir(w.dir), "node_modules")))
	// With the last two, Prisma neither reports its use nor downloads an engine.
	w.env = []string{"npm_config_yes=false", "npm_config_audit=false", "npm_config_prefer_offline=true", "NO_COLOR=1", "CHECKPOINT_DISABLE=1", "PRISMA_SCHEMA_ENGINE_BINARY=/bin/false"}
	w.page = strings.ReplaceAll(w.page, "npx prisma db push", "node "+w.copy("prisma_push.mjs"))
	w.page = regexp.MustCompile(`(?m)^npm install [a-z@].*$`).ReplaceAllStringFunc(w.page, func(line string) string {
		for _, name := range strings.Fields(line)[2:] {
			require.DirExists(t, filepath.Join(modules, regexp.MustCompile(`@\d+$`).ReplaceAllString(name, "")))
		}
		return "true"
	})
	return w
}

func freeAddress(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

// follow runs the commands and writes the listings of a chapter, and returns the output of its last command.
func (w *walkthrough) follow(chapter string) (last string) {
	log := filepath.Join(w.t.TempDir(), "terminals.log")
	printed := func() string { text, _ := os.ReadFile(log); return string(text) }
	w.t.Cleanup(func() {
		if w.t.Failed() {
			w.t.Log(printed())
		}
	})
	var stops []func()
	text := w.find(`(?s)# ` + chapter + `\n(.*?)\n# [A-Z0-9][^\n]* (?:project|Python|Node)\n`)
	for _, block := range regexp.MustCompile("(?s)```(\\w+)\n(.*?)```").FindAllStringSubmatch(text, -1) {
		if block[1] != "sh" {
			w.write(block[2])
			continue
		}
		for line := range strings.Lines(block[2]) {
			if strings.Contains(line, "# in its own terminal") {
				stops = append(stops, w.start(line, log))
				w.awaitListener(w.address, true)
				if strings.Contains(line, "outlog run") {
					w.awaitListener(w.outlog, true)
				}
			} else {
				last = w.run(line)
			}
		}
		if len(stops) > 0 {
			require.Eventually(w.t, func() bool {
				return strings.Contains(printed(), "shipped order 1") && strings.Contains(printed(), "reported order 1")
			}, waitLimit, 20*time.Millisecond)
		}
		for ; len(stops) > 0; stops = stops[1:] {
			stops[0]()
			w.awaitListener(w.address, false) // the server is the first, and may contain a worker
		}
	}
	return last
}

// listingName matches the first line of a listing, such as "// Add to app.js, before app.use(…)".
var listingName = regexp.MustCompile(`^(?:#|//) (Add to )?([\w./]+)(?:, before (.+))?\n`)

func (w *walkthrough) write(listing string) {
	m := listingName.FindStringSubmatch(listing)
	require.NotNil(w.t, m, "the listing does not name its file:\n%s", listing)
	path := filepath.Join(w.dir, m[2])
	if m[1] != "" {
		old, err := os.ReadFile(path)
		require.NoError(w.t, err)
		at := strings.LastIndex(string(old), m[3]) // the end, if m[3] is ""
		require.GreaterOrEqual(w.t, at, 0, m[3])
		listing = string(old[:at]) + "\n" + listing + string(old[at:])
	}
	require.NoError(w.t, os.WriteFile(path, []byte(listing), 0o600))
}

// copy puts a file of testdata into the project, and returns its name.
func (w *walkthrough) copy(name string) string {
	text, err := os.ReadFile(filepath.Join("testdata", name))
	require.NoError(w.t, err)
	require.NoError(w.t, os.WriteFile(filepath.Join(w.dir, name), text, 0o600))
	return name
}

func (w *walkthrough) run(line string) string {
	return command(w.t, "env", append(w.env, "sh", "-ec", `cd "$0"; exec 2>&1; `+line, w.dir)...)
}

// start runs a command as a terminal would. stop sends SIGTERM to its processes.
func (w *walkthrough) start(line, log string) (stop func()) {
	cmd := exec.Command("env", append(w.env, "sh", "-ec", `exec >>"$0" 2>&1; `+line, log)...)
	cmd.Dir, cmd.SysProcAttr = w.dir, &syscall.SysProcAttr{Setpgid: true}
	require.NoError(w.t, cmd.Start())
	w.t.Cleanup(func() { _, _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL), cmd.Wait() })
	return func() { require.NoError(w.t, syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM)) }
}

func (w *walkthrough) awaitListener(address string, want bool) {
	require.Eventually(w.t, func() bool {
		connection, err := net.Dial("tcp", address)
		return want == (err == nil && connection.Close() == nil)
	}, waitLimit, 20*time.Millisecond, "a listener on %s: want %v", address, want)
}
