package standalone_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

const (
	// untilEnd prints outlog's address, and runs until the test creates the file "end".
	untilEnd = `echo "serving $OUTLOG_URL"; until rm end 2>/dev/null; do sleep 0.01; done`
	serving  = `serving (\S+)\n`
	isReady  = `"event":"ready"`
)

func get(t *testing.T, url, token string) (status int, retryAfter, body string) {
	t.Helper()
	request, err := http.NewRequestWithContext(testkit.Limited(t), http.MethodGet, url, nil)
	require.NoError(t, err)
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, response.Header.Get("Retry-After"), string(text)
}

func (p *parent) awaitDelivered(n int) {
	p.t.Helper()
	require.Eventually(p.t, func() bool { return p.delivered() >= n }, testkit.Limit, 5*time.Millisecond, "%d events: %s", n, &p.out)
}

// statusOf returns the output of a command of outlog, followed by its exit status.
func (p *parent) statusOf(command string) string {
	return p.shell("set +e; outlog " + command + "; echo status $?")
}

// TestWaitsAndContinues for each kind of trouble, with the same address and the same application.
func TestWaitsAndContinues(t *testing.T) {
	const ranBefore = "outlog run --once >/dev/null; "
	for name, c := range testkit.SampleOf(map[string]struct{ cause, reason, cure string }{
		"header zeroed":       {emitCommand(1) + ranBefore + "dd if=/dev/zero of=app.db.outlog/outlog.db bs=4096 count=1 conv=notrunc", "is damaged.*outlog recover", "outlog recover --yes"},
		"many unknown rows":   {emitCommand(150), "outlog recover --from now", "outlog recover --from now"},
		"directory is a file": {emitCommand(1) + "touch app.db.outlog", "not a directory", "rm app.db.outlog"},
		"table does not fit":  {`commit "CREATE TABLE outbox (x)"`, "AUTOINCREMENT", `commit "DROP TABLE outbox"; ` + emitCommand(1)},
	}) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newParent(t, toFile, `echo "token $OUTLOG_TOKEN"; `+untilEnd)
			p.shell(c.cause)
			token := p.awaitOutput(`token (\w+)\n`)[0]
			url := p.awaitOutput(serving)[0]
			p.awaitOutput(`"level":"ERROR".*outlog waits.*` + c.reason)
			status, _, _ := get(t, url+"/healthz", "")
			require.Equal(t, http.StatusOK, status)
			status, retryAfter, body := get(t, url+"/readyz", token)
			require.Equal(t, http.StatusServiceUnavailable, status)
			require.NotEmpty(t, retryAfter)
			require.Regexp(t, c.reason, body)
			for command, status := range map[string]string{"doctor": "1", "status --check": "2", "status": "[01]"} {
				require.Regexp(t, "outlog is waiting.*"+c.reason+"(?s:.*)status "+status, p.statusOf(command))
			}

			p.shell(c.cure)
			p.awaitOutput(isReady)
			p.shell(emitCommand(2) + "touch end")
			p.requireExit(0)
			require.Contains(t, p.out.String(), `"http":"`+strings.TrimPrefix(url, "http://"))
			require.Equal(t, 1, strings.Count(p.out.String(), "serving"))
			require.GreaterOrEqual(t, p.delivered(), 2)
			require.Less(t, p.delivered(), 5)
		})
	}
}

// TestWaitingEndsWithTheChild, and tells its reason only to a caller with the token.
func TestWaitingEndsWithTheChild(t *testing.T) {
	const token = "0123456789abcdef0123"
	for exit, want := range map[int]int{0: 1, 42: 42} {
		p := newParent(t, toFile, untilEnd+fmt.Sprint("; exit ", exit))
		p.Env = append(os.Environ(), "OUTLOG_TOKEN="+token)
		p.shell(emitCommand(150))
		url := p.awaitOutput(serving)[0]
		for sent, tells := range map[string]bool{"": false, "of-a-worker": false, token: true} {
			status, _, body := get(t, url+"/status", sent)
			require.Equal(t, http.StatusServiceUnavailable, status)
			require.Equal(t, tells, strings.Contains(body, "app.db"), body)
		}
		p.shell("touch end")
		p.requireExit(want)
	}
}

func TestWaitsForItsPort(t *testing.T) {
	testkit.OnlyWhole(t)
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := newParent(t, toFile, emitCommand(150)+untilEnd, "--http", taken.Addr().String())
	p.shell(emitCommand(3))
	own, configured := p.awaitOutput(serving)[0], "http://"+taken.Addr().String()
	require.NotEqual(t, configured, own)
	require.Regexp(t, "outlog is waiting.*in use(?s:.*)status 0", p.statusOf("check"))
	require.NoError(t, taken.Close())
	p.awaitDelivered(153) // no --from was needed when the application started
	for _, url := range []string{own, configured} {
		_, _, body := get(t, url+"/events", platform.GeneratedToken(filepath.Join(p.Dir, "app.db.outlog", "outlog.db")))
		require.Contains(t, body, "OrderPlaced")
	}
	p.shell("touch end")
	p.requireExit(0)
}

// TestRecoversWhileTheChildRuns: the service runs with its damaged log, and makes way for the command.
func TestRecoversWhileTheChildRuns(t *testing.T) {
	testkit.OnlyWhole(t)
	p := newParent(t, toFile, untilEnd)
	p.shell(emitCommand(1) + `outlog run --once; outlog pause crm; ` + emitCommand(3) + `outlog run --once || true`)
	p.replaceInFile("app.db.outlog/outlog.db", "OrderPlacedapplication", "OrderPlacezapplication")
	p.awaitOutput(serving)
	require.Contains(t, p.shell("outlog recover --yes"), "the pause of crm")
	p.awaitDelivered(4)
	p.shell("touch end")
	p.requireExit(0)
	require.Equal(t, 1, strings.Count(p.out.String(), "serving"))
}

func TestChildOutlivesItsLog(t *testing.T) {
	testkit.OnlyWhole(t)
	p := newParent(t, toFile, "rm -r app.db.outlog; "+emitCommand(2)+untilEnd)
	p.awaitOutput(`outlog waits.*has disappeared`)
	require.Regexp(t, "has disappeared.*\nstatus 2", p.statusOf("status --check"))
	require.Contains(t, p.statusOf("recover"), "nothing was changed")
	require.Never(t, func() bool { return platform.Exists(filepath.Join(p.Dir, "app.db.outlog")) }, 4*time.Second, 50*time.Millisecond)
	p.shell("outlog recover --yes")
	p.awaitDelivered(2)
	p.shell("touch end")
	p.requireExit(0)
}

// Users' scripts may still replace the data directory next to the running application, as 0.11's manual said.
func TestRestoreByHandInAContainer(t *testing.T) {
	testkit.OnlyWhole(t)
	for name, steps := range map[string]string{
		"a backup": `rm -rf app.db.outlog.restored
			cp -a monday app.db.outlog.restored &&
			  mv -T app.db.outlog app.db.outlog.old-$(date +%s) &&
			  mv -T app.db.outlog.restored app.db.outlog`,
		"the copy from before a migration": `rm -rf app.db.outlog.restored
			cp -a app.db.outlog app.db.outlog.restored &&
			  rm -f app.db.outlog.restored/outlog.db-* app.db.outlog.restored/leases-* &&
			  mv app.db.outlog.restored/outlog.db.before-migration-TIME app.db.outlog.restored/outlog.db &&
			  mv -T app.db.outlog app.db.outlog.new-$(date +%s) &&
			  mv -T app.db.outlog.restored app.db.outlog`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := newParent(t, toFile, untilEnd)
			p.awaitOutput(serving)
			p.shell(`outlog pause crm; outlog backup monday; outlog resume crm
				cp monday/outlog.db app.db.outlog/outlog.db.before-migration-TIME`)
			p.shell(steps)
			p.awaitOutput(`(?s)has disappeared.*` + isReady)
			require.Contains(t, p.shell("outlog verify; outlog targets"), "paused")
			p.shell("touch end")
			p.requireExit(0)
		})
	}
}

func TestSecondStartAfterChown(t *testing.T) {
	testkit.NeedsRoot(t)
	var dir string
	for i := range 2 {
		p := newParent(t, toFile, "chown -R 4711 app.db.outlog; "+emitCommand(1))
		p.Dir = cmp.Or(dir, p.Dir)
		dir = p.Dir
		p.requireExit(0)
		require.Equal(t, i+1, p.delivered())
	}
}

// TestRandomLivesBeforeTheChoice: however often the container restarts before a person chooses, "now" skips
// exactly the rows from before the application's first start.
func TestRandomLivesBeforeTheChoice(t *testing.T) {
	testkit.OnlyWhole(t)
	random := rand.New(rand.NewPCG(testkit.Seed(t), 0))
	for i := range testkit.Sized(1, 4) {
		old, lives, inShell := 101+random.IntN(30), random.IntN(3), random.IntN(2) == 0
		from := []string{"now", "beginning"}[i%2]
		t.Run(fmt.Sprint(old, " rows, ", lives, " lives, ", from, ", in a shell: ", inShell), func(t *testing.T) {
			t.Parallel()
			last := newParent(t, toFile, emitCommand(2)+untilEnd)
			last.shell(emitCommand(old))
			for range lives {
				p := newParent(t, "", emitCommand(2))
				p.Dir = last.Dir
				p.requireExit(1)
			}
			if !inShell {
				last.Args = slices.Insert(last.Args, 2, "--from", from)
			}
			last.awaitOutput(serving)
			if inShell {
				last.shell("outlog recover --from " + from)
			}
			first := map[string]int{"now": old + 1, "beginning": 1}[from]
			total := old + 2*(lives+1)
			last.awaitDelivered(total - first + 1)
			last.shell("touch end")
			last.requireExit(0)
			var want []int
			for row := first; row <= total; row++ {
				want = append(want, row)
			}
			require.ElementsMatch(t, want, last.deliveredRows())
			require.NoFileExists(t, filepath.Join(last.Dir, "app.db.outlog", "outlog.db.marks"))
		})
	}
}

// deliveredRows returns the numbers of the rows that the target has got.
func (p *parent) deliveredRows() (rows []int) {
	got, _ := os.ReadFile(filepath.Join(p.Dir, "got"))
	for _, found := range regexp.MustCompile(`"source_row":"(\d+)"`).FindAllSubmatch(got, -1) {
		row, _ := strconv.Atoi(string(found[1]))
		rows = append(rows, row)
	}
	return rows
}

// TestOverlappingDeployments is a host that stops the old container once the new one passes its health check.
func TestOverlappingDeployments(t *testing.T) {
	testkit.OnlyWhole(t)
	// A site takes orders until it is stopped, and finishes the one in progress.
	site := `trap 'stop=1' TERM; ` + emitCommand(1) + `echo "serving $OUTLOG_URL"; until test $stop; do ` + emitCommand(1) + `sleep 0.02; done`
	var running *parent
	for range 3 {
		next := newParent(t, toFile, site)
		if running != nil {
			next.Dir = running.Dir
		}
		next.inNamespace()
		health := next.awaitOutput(serving)[0] + "/healthz"
		isHealthy := func() {
			status, _, _ := get(t, health, "")
			require.Equal(t, http.StatusOK, status)
		}
		isHealthy()
		if running != nil {
			running.stopContainer()
		}
		for !strings.Contains(next.out.String(), isReady) {
			isHealthy()
		}
		running = next
	}
	running.stopContainer()
	require.NotRegexp(t, "WARN|ERROR", running.out.String())
	running.shell(emitCommand(1) + "outlog run --once")
	rows := running.deliveredRows()
	require.Len(t, rows, slices.Max(rows), "each row arrives once")
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(rows))), len(rows))
}

// TestTargetBeginsWhenAWaitingOutlogFirstHadIt, also if that has read it from an edited file and was then killed.
func TestTargetBeginsWhenAWaitingOutlogFirstHadIt(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	const oldTarget = "deliver:\n  old: { command: [tee, -a, old] }\n"
	const newTargets = "  crm: { command: [tee, -a, got] }\n  late: { command: [tee, -a, late], from: now }"
	old := newParent(t, oldTarget, untilEnd)
	old.awaitOutput(serving)
	commit := func(row int) {
		old.shell(emitCommand(1))
		old.awaitInFile("old", fmt.Sprintf(`"source_row":"%d"`, row))
	}

	waiting := newParent(t, "", `echo "serving $OUTLOG_URL"; exec sleep 600`)
	waiting.Dir = old.Dir
	waiting.awaitOutput(serving)
	commit(1)
	old.shell("echo '" + newTargets + "' >> outlog.yaml")
	old.awaitInFile("app.db.outlog/outlog.db.overlap", "late")
	commit(2)
	require.Regexp(t, `crm .*\n.*when a waiting outlog first had it; 1 earlier`, old.shell("outlog check"))
	old.shell("outlog backup during")
	require.FileExists(t, filepath.Join(old.Dir, "during", "outlog.db.overlap"))
	require.NoError(t, waiting.Process.Kill())
	waiting.requireExit(-1)
	old.shell("touch end")
	old.requireExit(0)

	old.shell("outlog run --once")
	require.Equal(t, []int{2}, old.deliveredRows())
	require.NoFileExists(t, filepath.Join(old.Dir, "late"))
	require.NoFileExists(t, filepath.Join(old.Dir, "app.db.outlog", "outlog.db.overlap"))
}

func TestLeasedEventComesAgainAfterOneThatTheOverlapMissed(t *testing.T) {
	testkit.OnlyWhole(t)
	t.Parallel()
	type leased struct{ Type, Receipt string }
	var token string
	post := func(url, body string) (response struct{ Events []leased }) {
		r, err := http.Post(strings.Replace(url, "//", "//:"+token+"@", 1), "application/json", strings.NewReader(body))
		require.NoError(t, err)
		defer r.Body.Close()
		require.NoError(t, json.NewDecoder(r.Body).Decode(&response))
		return response
	}
	lease := func(url, wantType string) (receipt string) {
		events := post(url+"/pull/jobs?wait=2m&lease=1h", "").Events
		require.Len(t, events, 1)
		require.Equal(t, wantType, events[0].Type)
		return events[0].Receipt
	}

	old := newParent(t, "deliver:\n  jobs: { pull: true, types: [Old] }\n", untilEnd)
	oldURL := old.awaitOutput(serving)[0]
	token = platform.GeneratedToken(filepath.Join(old.Dir, "app.db.outlog", "outlog.db"))
	old.replaceInFile("outlog.yaml", "Old", "Old, New")
	next := newParent(t, "", `echo "serving $OUTLOG_URL"; exec sleep 600`)
	next.Dir = old.Dir
	nextURL := next.awaitOutput(serving)[0]

	old.shell(strings.Replace(emitCommand(1), "OrderPlaced", "New", 1) + strings.Replace(emitCommand(1), "OrderPlaced", "Old", 1))
	heldReceipt := lease(oldURL, "Old")
	old.shell("touch end")
	old.requireExit(0)
	next.awaitOutput(isReady)

	for _, receipt := range []string{heldReceipt, lease(nextURL, "New")} {
		post(nextURL+"/pull/jobs/ack", fmt.Sprintf(`{"receipts": [%q]}`, receipt))
	}
	lease(nextURL, "Old")
}

// stopContainer sends SIGTERM to process 1 of a parent in a namespace.
func (p *parent) stopContainer() {
	p.t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", p.Process.Pid))
	if err != nil {
		p.t.Skip("the kernel does not list children: ", err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(p.t, err)
	require.NoError(p.t, syscall.Kill(pid, syscall.SIGTERM))
	p.requireExit(0)
}
