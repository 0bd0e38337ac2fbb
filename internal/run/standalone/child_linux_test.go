package standalone_test

import (
	"bytes"
	"cmp"
	"database/sql"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"outlog/internal/dev/testkit"
)

func init() {
	programs["commit"] = func() {
		db, err := sql.Open("sqlite", "app.db?_pragma=busy_timeout(60000)&_pragma=journal_mode(wal)")
		if err == nil {
			_, err = db.Exec(os.Args[1])
		}
		if err != nil {
			panic(err)
		}
		_ = db.Close()
	}
	// This one prints its signals, and ends half a second, or STOP_TIME, after the last.
	programs["signals"] = func() {
		caught := make(chan os.Signal, 8)
		signal.Notify(caught, syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGWINCH, syscall.SIGUSR1)
		stopTime, _ := time.ParseDuration(cmp.Or(os.Getenv("STOP_TIME"), "500ms"))
		fmt.Println("listening")
		for wait := testkit.Limit; ; wait = stopTime {
			select {
			case s := <-caught:
				fmt.Println("caught", s)
			case <-time.After(wait):
				fmt.Println("done")
				os.Exit(7)
			}
		}
	}
}

// emitCommand returns a shell command that creates the outbox table, and commits n events.
func emitCommand(n int) string {
	return fmt.Sprintf(`commit "CREATE TABLE IF NOT EXISTS outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, event_id TEXT DEFAULT (hex(randomblob(16))),
		aggregate_type TEXT, aggregate_id TEXT, type TEXT, payload TEXT);
		WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) SELECT 'order', i, 'OrderPlaced', '{}' FROM n"; `, n)
}

const toFile = "deliver: { crm: { command: [tee, -a, got] } }"

// parent is `outlog run -- sh -c SCRIPT`. Its grace time outlasts the test.
type parent struct {
	*exec.Cmd
	t   *testing.T
	out testkit.Lines
}

func newParent(t *testing.T, settings, script string, flags ...string) *parent {
	testkit.NeedsPrograms(t, "sh", "cat", "cp", "false", "mkdir", "mv", "rm", "sleep", "tee", "touch") // what most scripts use
	args := append([]string{"run", "--http", "127.0.0.1:0"}, flags...)
	p := &parent{t: t, Cmd: exec.CommandContext(testkit.Limited(t), "outlog", append(args, "--", "sh", "-c", script)...)}
	p.Dir = testkit.RealTempDir(t)
	p.Stdout = &p.out
	p.Stderr = &p.out
	p.WaitDelay = 10 * time.Second
	require.NoError(t, os.WriteFile(filepath.Join(p.Dir, "outlog.yaml"), []byte("database: app.db\ndrain_timeout: 10m\n"+settings), 0o600))
	return p
}

// removeDrainTimeout removes drain_timeout, so that the default applies.
func (p *parent) removeDrainTimeout() *parent {
	p.replaceInFile("outlog.yaml", "drain_timeout: 10m\n", "")
	return p
}

// shell runs a script in the parent's folder, as a person in its container would.
func (p *parent) shell(script string) string {
	p.t.Helper()
	cmd := exec.CommandContext(testkit.Limited(p.t), "sh", "-ec", script)
	cmd.Dir = p.Dir
	out, err := cmd.CombinedOutput()
	require.NoError(p.t, err, "%s\n%s", out, &p.out)
	return string(out)
}

// replaceInFile replaces every occurrence of a text in a file of the parent's folder.
func (p *parent) replaceInFile(name, from, to string) {
	p.t.Helper()
	path := filepath.Join(p.Dir, name)
	content, err := os.ReadFile(path)
	require.NoError(p.t, err)
	require.NoError(p.t, os.WriteFile(path, bytes.ReplaceAll(content, []byte(from), []byte(to)), 0o600))
}

// awaitInFile waits until a file of the parent's folder contains a text.
func (p *parent) awaitInFile(name, text string) {
	p.t.Helper()
	require.Eventually(p.t, func() bool {
		content, err := os.ReadFile(filepath.Join(p.Dir, name))
		return err == nil && bytes.Contains(content, []byte(text))
	}, testkit.Limit, 10*time.Millisecond, "%s in %s", text, name)
}

// inNamespace makes outlog process 1 of a PID namespace, or skips the test.
func (p *parent) inNamespace() {
	unshare := []string{"unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"}
	trial := exec.Command(unshare[0], append(unshare[1:], "true")...)
	if err := trial.Run(); err != nil {
		p.t.Skip("no PID namespace: ", err)
	}
	p.Path = trial.Path
	p.Args = append(unshare, p.Args...)
}

// onTerminal makes a new terminal the controlling one, and returns its keyboard.
func (p *parent) onTerminal() io.Writer {
	master, tty := testkit.OpenTerminal(p.t)
	p.Stdin = tty
	p.Stdout = tty
	p.Stderr = tty
	p.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	go func() { _, _ = io.Copy(&p.out, master) }()
	return master
}

func (p *parent) start() {
	if p.Process == nil {
		require.NoError(p.t, p.Start())
	}
}

// awaitOutput returns the groups of a pattern once the output has it.
func (p *parent) awaitOutput(pattern string) []string {
	p.t.Helper()
	p.start()
	re := regexp.MustCompile(pattern)
	require.Eventually(p.t, func() bool { return re.MatchString(p.out.String()) }, testkit.Limit, 5*time.Millisecond, "%s in %s", pattern, &p.out)
	return re.FindStringSubmatch(p.out.String())[1:]
}

func (p *parent) requireExit(status int) {
	p.t.Helper()
	p.start()
	_ = p.Wait()
	require.Equal(p.t, status, p.ProcessState.ExitCode(), p.out.String())
}

func (p *parent) requireKilledBy(s syscall.Signal) {
	p.t.Helper()
	p.requireExit(-1)
	require.Equal(p.t, s, p.ProcessState.Sys().(syscall.WaitStatus).Signal())
}

func (p *parent) signal(s os.Signal) { require.NoError(p.t, p.Process.Signal(s)) }

func (p *parent) caught() []string {
	p.awaitOutput("done")
	return regexp.MustCompile(`caught \w+`).FindAllString(p.out.String(), -1)
}

func (p *parent) delivered() int {
	got, _ := os.ReadFile(filepath.Join(p.Dir, "got"))
	return strings.Count(string(got), "\n")
}

func TestChildStatus(t *testing.T) {
	for script, status := range map[string]int{"true": 0, "exit 42": 42, "kill -KILL $$": 137, "kill -TERM $$": 143} {
		newParent(t, "", script).requireExit(status)
	}
	for program, status := range map[string]int{"no-such-program": 127, "PORT=3000": 127, "./outlog.yaml": 126} {
		p := newParent(t, "", "")
		p.Args = []string{"outlog", "run", "--", program}
		p.requireExit(status)
		require.NoDirExists(t, filepath.Join(p.Dir, "app.db.outlog"))
		require.Equal(t, program == "PORT=3000", strings.Contains(p.out.String(), "sh -c"))
	}
	p := newParent(t, "nonsense: 1", "touch ran")
	p.requireExit(1)
	require.NoFileExists(t, filepath.Join(p.Dir, "ran"))
}

func TestChildEnvironment(t *testing.T) {
	p := newParent(t, toFile, `read line; echo "$line $MINE $0 $1 $OUTLOG_URL"; outlog status --check`)
	p.Args = append(p.Args, "--help", "--all")
	p.Env = append(os.Environ(), "MINE=mine", "OUTLOG_URL=stale")
	p.Stdin = strings.NewReader("typed\n")
	p.requireExit(0)
	require.Contains(t, p.out.String(), "\ntyped mine --help --all http://"+p.awaitOutput(`"http":"(.*?)"`)[0]+"\n")
}

// TestChildFirstDeployment: the child creates its file, commits and ends at once.
func TestChildFirstDeployment(t *testing.T) {
	p := newParent(t, toFile, emitCommand(120))
	p.requireExit(0)
	require.Equal(t, 120, p.delivered())
	require.NotRegexp(t, `WARN|ERROR|→`, p.out.String())

	again := newParent(t, toFile, "true")
	again.Dir = p.Dir
	require.NoError(t, os.Remove(filepath.Join(p.Dir, "app.db")))
	again.requireExit(0)
	require.Contains(t, again.out.String(), "rows cannot be imported", "a file that was read is not expected, but lost")
}

func TestChildCreatesATenant(t *testing.T) {
	p := newParent(t, toFile, "cd tenants; "+emitCommand(3), "--file", "outlog.yaml", "--db", "tenants/*.db", "--dir", "log")
	require.NoError(t, os.Mkdir(filepath.Join(p.Dir, "tenants"), 0o700))
	p.requireExit(0)
	require.Equal(t, 3, p.delivered())
	require.NotRegexp(t, `WARN|ERROR`, p.out.String())
}

// TestChildWithManyTargets: each gets the last rows, although their results are stored late.
func TestChildWithManyTargets(t *testing.T) {
	testkit.OnlyWhole(t)
	settings := "deliver:\n"
	for i := range 30 {
		settings += fmt.Sprintf("  t%d: { command: [tee, -a, got] }\n", i)
	}
	p := newParent(t, settings, emitCommand(2))
	p.requireExit(0)
	require.Equal(t, 60, p.delivered())
}

func TestChildCapture(t *testing.T) {
	testkit.OnlyWhole(t)
	p := newParent(t, toFile+"\ncapture: { users: { columns: [name] } }", `commit "CREATE TABLE users (id INTEGER PRIMARY KEY, name); INSERT INTO users VALUES (1, 'a')"
		until test -s got; do sleep 0.01; done; commit "UPDATE users SET name = 'b'"`)
	p.requireExit(0)
	require.Equal(t, 2, p.delivered())
	require.NotRegexp(t, `WARN|ERROR`, p.out.String())
}

// TestFirstStartHasNoWarning, unless the table shows that an earlier data directory is lost.
func TestFirstStartHasNoWarning(t *testing.T) {
	for _, c := range testkit.Sample([]struct {
		settings, before string
		warns            bool
	}{
		{"", emitCommand(1), false},
		{toFile, emitCommand(1), false},
		{toFile + "\ncapture: { users: { columns: [name] } }", `commit "CREATE TABLE users (id INTEGER PRIMARY KEY, name)"`, false},
		{toFile, emitCommand(2) + `commit "DELETE FROM outbox WHERE id = 1"`, true},
	}) {
		p := newParent(t, c.settings, "outlog status --check")
		before := exec.Command("sh", "-c", c.before)
		before.Dir = p.Dir
		require.NoError(t, before.Run())
		p.requireExit(0)
		require.Equal(t, c.warns, strings.Contains(p.out.String(), "WARN"), p.out.String())
	}
}

func TestChildWasTheReceiver(t *testing.T) {
	down := httptest.NewServer(nil)
	down.Close()
	p := newParent(t, "", emitCommand(50), "--db", "app.db", "--webhook", down.URL)
	p.requireExit(0)
	require.Regexp(t, `"msg":"backing off after failures".*"consumer":"webhook"`, p.out.String())
}

func TestChildSignals(t *testing.T) {
	for _, s := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
		p := newParent(t, "", "exec signals")
		p.awaitOutput("listening")
		p.signal(syscall.SIGHUP)
		p.signal(s)
		p.requireExit(7)
		require.Equal(t, []string{"caught " + s.String()}, p.caught())
	}
	t.Run("outlog works until the child has ended", func(t *testing.T) {
		p := newParent(t, toFile, `last() { `+emitCommand(1)+`until test -s got; do sleep 0.01; done; exit 3; }; trap last TERM; echo listening; while sleep 0.01; do :; done`)
		p.awaitOutput("listening")
		p.signal(syscall.SIGTERM)
		p.requireExit(3)
	})
	t.Run("a shell does not pass it on", func(t *testing.T) {
		p := newParent(t, "", "signals; true")
		p.awaitOutput("listening")
		p.signal(syscall.SIGTERM)
		p.requireKilledBy(syscall.SIGTERM)
		require.Regexp(t, `caught terminated\ndone\n.*the application has ended`, p.out.String())
	})
	t.Run("two at once count as one", func(t *testing.T) {
		p := newParent(t, "", "exec signals")
		p.awaitOutput("listening")
		for _, s := range []syscall.Signal{syscall.SIGSTOP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGCONT} {
			p.signal(s)
		}
		p.requireExit(7)
		require.Len(t, p.caught(), 1)
	})
	t.Run("ignored", func(t *testing.T) {
		p := newParent(t, "", "trap '' TERM; echo listening; sleep 200", "--drain-timeout", "500ms")
		p.awaitOutput("listening")
		p.signal(syscall.SIGTERM)
		p.requireExit(137)
		p.awaitOutput("drain_timeout")
	})
}

// TestRandomWrappers: whatever shells lie between outlog and a server, that gets each of the host's signals once,
// and finishes.
func TestRandomWrappers(t *testing.T) {
	testkit.OnlyWhole(t)
	testkit.NeedsPrograms(t, "bash")
	wrappers := []string{
		"exec %s",
		"%s; true",
		"exec bash -c '%s; true'",
		`exec bash -c 'trap "echo left" EXIT; %s; true'`,
		"sleep 200 & %s; true",
	}
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for range testkit.Sized(3, 12) {
		s := []syscall.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGQUIT}[random.IntN(3)]
		outer, inner := wrappers[random.IntN(len(wrappers))], wrappers[random.IntN(len(wrappers))]
		t.Run(fmt.Sprint(s, " ", outer, " ", inner), func(t *testing.T) {
			t.Parallel()
			p := newParent(t, "", fmt.Sprintf(outer, "sh inner.sh")).removeDrainTimeout()
			require.NoError(t, os.WriteFile(filepath.Join(p.Dir, "inner.sh"), fmt.Appendf(nil, inner, "signals"), 0o600))
			p.Env = append(os.Environ(), "STOP_TIME=2s")
			p.awaitOutput("listening")
			p.signal(syscall.SIGUSR1)
			p.awaitOutput("caught user")
			p.signal(s)
			require.Equal(t, []string{"caught user", "caught " + s.String()}, p.caught())
			p.awaitOutput("the application has ended")
			_ = p.Wait() // the status is that of the outermost shell
		})
	}
}

// TestShellWithATrapDecides: its server gets only what the script sends.
func TestShellWithATrapDecides(t *testing.T) {
	testkit.OnlyWhole(t)
	testkit.NeedsPrograms(t, "bash")
	for _, when := range []string{"TERM", "EXIT"} {
		p := newParent(t, "", `exec bash -c 'signals & trap "kill -USR1 $!; wait" `+when+`; echo trapped; wait'`)
		p.awaitOutput("listening")
		p.awaitOutput("trapped")
		p.signal(syscall.SIGTERM)
		require.Equal(t, []string{"caught user"}, p.caught())
		_ = p.Wait()
	}
}

// TestChildDecidesWhenItEnds takes longer than the default of drain_timeout.
func TestChildDecidesWhenItEnds(t *testing.T) {
	testkit.OnlyWhole(t)
	for _, script := range []string{"exec signals", "signals; true"} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			p := newParent(t, "", "export STOP_TIME=7s; "+script).removeDrainTimeout()
			p.awaitOutput("listening")
			p.signal(syscall.SIGWINCH)
			p.awaitOutput("caught window")
			p.signal(syscall.SIGTERM)
			require.Equal(t, []string{"caught window", "caught terminated"}, p.caught())
			_ = p.Wait()
		})
	}
	t.Run("what it leaves behind has a limit", func(t *testing.T) {
		t.Parallel()
		p := newParent(t, "", "STOP_TIME=200s signals & until test -e end; do sleep 0.01; done").removeDrainTimeout()
		p.awaitOutput("listening")
		p.shell("touch end")
		p.requireExit(0)
		require.Contains(t, p.out.String(), "caught terminated")
		require.NotContains(t, p.out.String(), "done")
	})
}

func TestSecondSignal(t *testing.T) {
	for _, second := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		p := newParent(t, "", "STOP_TIME=2s exec signals")
		p.awaitOutput("listening")
		p.signal(syscall.SIGINT)
		p.awaitOutput("caught interrupt") // that takes more than 0.1 s
		p.signal(second)
		if second == syscall.SIGINT {
			p.requireExit(1)
			require.NotContains(t, p.out.String(), "done")
		} else {
			p.requireExit(7)
			require.Equal(t, []string{"caught interrupt", "caught terminated"}, p.caught())
		}
	}
}

// TestFailingChildIsCrashing, although each start is too short for a health check.
func TestFailingChildIsCrashing(t *testing.T) {
	testkit.OnlyWhole(t)
	dir := t.TempDir()
	for i, status := range []int{3, 3, 0, 3, 3, 3, 3, 3} {
		p := newParent(t, "", fmt.Sprint("exit ", status), "--db", "app.db", "--notify", "tee -a alarms")
		p.Dir = dir
		p.requireExit(status)
		alarms, _ := os.ReadFile(filepath.Join(dir, "alarms"))
		require.Equal(t, min(1, i/6), strings.Count(string(alarms), `"kind":"alarm"`), "after start %d: %s", i, alarms)
	}
}

func TestChildWaitsForStandby(t *testing.T) {
	first := newParent(t, "", "signals; true")
	first.awaitOutput("listening")
	second := newParent(t, "", "touch ran", "--standby")
	second.Dir = first.Dir
	second.awaitOutput("standing by")
	require.NoFileExists(t, filepath.Join(first.Dir, "ran"))
	first.signal(syscall.SIGTERM)
	first.requireKilledBy(syscall.SIGTERM)
	second.requireExit(0)
	require.FileExists(t, filepath.Join(first.Dir, "ran"))
}

func TestChildDiesWithOutlog(t *testing.T) {
	testkit.NeedsPrograms(t, "setsid")
	p := newParent(t, "", `trap '' TERM; sh -c 'setsid sleep 200 & echo pids $PPID $$ $!; wait'; true`)
	pids := p.awaitOutput(`pids (\d+) (\d+) (\d+)\n`)
	p.signal(syscall.SIGKILL)
	p.requireKilledBy(syscall.SIGKILL) // this waits for the keeper too, which has the output
	for _, text := range pids {
		pid, _ := strconv.Atoi(text)
		require.ErrorIs(t, syscall.Kill(pid, 0), syscall.ESRCH)
	}
}

func TestChildOnTerminal(t *testing.T) {
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	defer receiver.Close()
	p := newParent(t, `deliver: { crm: { command: [tee, -a, got] }, bad: { command: "false" }, hook: { webhook: "`+receiver.URL+`" } }`,
		`read line; `+emitCommand(1)+`read line; `+emitCommand(40)+`exec signals`)
	keyboard := p.onTerminal()
	p.awaitOutput(`console: http://127.0.0.1:\d+/`)
	fmt.Fprint(keyboard, "\n")
	p.awaitOutput(`OrderPlaced order/1 → hook 204 \d+ ms`)
	p.awaitOutput(`WARN OrderPlaced order/1 → bad exit status 1; next attempt in \d`)

	fmt.Fprint(keyboard, "\x13\n") // Ctrl-S blocks the output
	require.Eventually(t, func() bool { return p.delivered() == 41 }, testkit.Limit, 5*time.Millisecond)
	fmt.Fprint(keyboard, "\x11")
	p.awaitOutput("listening")

	fmt.Fprint(keyboard, "\x03")
	p.requireExit(7)
	require.Equal(t, []string{"caught interrupt"}, p.caught())
	require.NotRegexp(t, "consumer|event failed", p.out.String())
}

func TestKilledChildLeavesAUsableTerminal(t *testing.T) {
	testkit.NeedsPrograms(t, "stty")
	p := newParent(t, "", "stty -echo; kill -KILL $$")
	p.onTerminal()
	p.requireExit(137)
	modes, err := unix.IoctlGetTermios(int(p.Stdin.(*os.File).Fd()), unix.TCGETS)
	require.NoError(t, err)
	require.NotZero(t, modes.Lflag&unix.ECHO)
}

// TestChildOfProcess1: the orphans of the child and of commands are reaped, and no exit status is lost.
func TestChildOfProcess1(t *testing.T) {
	testkit.OnlyWhole(t)
	testkit.NeedsPrograms(t, "wc")
	p := newParent(t, `deliver: { crm: { command: [sh, -c, "sleep 0.05 >/dev/null 2>&1 & echo $! >> got"] } }`, emitCommand(40)+`
		touch got; until test $(wc -l < got) = 40; do sleep 0.01; done
		for pid in $(sleep 0.05 & echo $!) $(cat got); do while test -e /proc/$pid; do sleep 0.01; done; done
		test "$(cat /proc/1/comm)" = outlog && kill -TERM 1 && while sleep 0.01; do :; done`)
	p.inNamespace()
	p.requireExit(143)
	require.Equal(t, 40, p.delivered())
	require.NotRegexp(t, `WARN|ERROR`, p.out.String())
}

// A server such as Node's waits for its open connections when it stops.
func TestStopSignalEndsTheReuseOfConnections(t *testing.T) {
	t.Parallel()
	var open, requests atomic.Int32
	receiver := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	receiver.Config.ConnState = func(_ net.Conn, state http.ConnState) {
		open.Add(map[http.ConnState]int32{http.StateNew: 1, http.StateClosed: -1}[state])
	}
	receiver.Start()
	defer receiver.Close()
	const awaitFile = "until [ -e %s ]; do sleep 0.05; done; "
	script := "trap : TERM; " + emitCommand(1) + fmt.Sprintf(awaitFile, "more") + emitCommand(1) + fmt.Sprintf(awaitFile, "end") + "exit 0"
	p := newParent(t, "deliver: { own: { webhook: '"+receiver.URL+"' } }", script)
	reaches := func(count *atomic.Int32, want int32) {
		t.Helper()
		require.Eventually(t, func() bool { return count.Load() == want }, time.Minute, 5*time.Millisecond, "%s", &p.out)
	}
	p.start()
	reaches(&requests, 1)
	require.EqualValues(t, 1, open.Load())

	p.signal(syscall.SIGTERM)
	reaches(&open, 0)
	p.shell("touch more")
	reaches(&requests, 2)
	reaches(&open, 0)

	p.shell("touch end")
	p.requireExit(0)
}
