//go:build unix

package simulation

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// TestWorkerLives runs the real clients against the real service, while both are stopped and killed, and a route moves
// back and forth. workerProxy checks that each aggregate's jobs run in order, that their attempts overlap only after an
// expired or revoked lease, and that no job runs again whose result was accepted or that was given up.
func TestWorkerLives(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	testkit.NeedsPrograms(t, "python3")
	if exec.Command("python3", "-c", "import sqlite3, sys; assert sys.version_info >= (3, 10)").Run() != nil {
		t.Skip("the client needs Python 3.10 with sqlite3")
	}

	for number, name := range []string{"without a replica", "with a replica"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			hasReplica := number == 1
			life := newWorkerLife(t, uint64(number), hasReplica)

			for range testkit.Sized(8, 60) {
				life.addJobs()
				life.startMissingWorkers()
				time.Sleep(time.Duration(life.random.IntN(800)) * time.Millisecond)

				step := workerSteps[life.random.IntN(len(workerSteps))]
				t.Log(time.Now().Format(time.StampMilli), step.name)
				step.run(life)
			}

			life.drain()
			require.Empty(t, life.proxy.checkEnd(), "%s", life.serviceLog())
		})
	}
}

// workerSteps has what can happen in a life. A step that ends a job without an ack must tell job.mayBeFinished.
var workerSteps = []struct {
	name string
	run  func(*workerLife)
}{
	{"stop a worker", func(l *workerLife) { l.signalWorker(syscall.SIGTERM) }},
	{"kill a worker", func(l *workerLife) { l.signalWorker(syscall.SIGKILL) }},
	{"cut a worker off", (*workerLife).cutWorkerOff},
	{"end a lease", (*workerLife).revokeLease},
	{"cancel a job", func(l *workerLife) { l.cancelJob(true /* waits */) }},
	{"cancel a job without waiting", func(l *workerLife) { l.cancelJob(false /* waits */) }},
	{"restart outlog", func(l *workerLife) { l.service.stop(); l.startService() }},
	{"kill outlog", func(l *workerLife) { l.service.kill(); l.startService() }},
	{"move by a reload", func(l *workerLife) { l.moveRoute(); l.outlog(l.folder, "reload") }},
	{"move by a restart", func(l *workerLife) { l.service.stop(); l.moveRoute(); l.startService() }},
	{"move after a kill", func(l *workerLife) { l.service.kill(); l.moveRoute(); l.startService() }},
}

// workerLife is a deployment with the pull target jobs, whose invoices sometimes belong to the target books.
type workerLife struct {
	*simulation
	app      *sql.DB
	proxy    *workerProxy
	proxyURL string

	hasReplica, hasBooks bool
	lastJobs             map[int]*job // by aggregate
	workers              []*workerProcess
	startedWorkers       int
}

// workerProcess is a place for one worker.
type workerProcess struct {
	target string
	name   string        // in its URL
	cmd    *exec.Cmd     // nil if it has been told to end
	ended  chan struct{} // closed when the process has exited
}

func newWorkerLife(t *testing.T, number uint64, hasReplica bool) *workerLife {
	root := t.TempDir()
	l := &workerLife{
		simulation: &simulation{t: t, root: root, folder: root, from: "beginning", random: rand.New(rand.NewPCG(testkit.Seed(t), number))},
		hasReplica: hasReplica,
		lastJobs:   map[int]*job{},
		workers:    []*workerProcess{{target: "jobs"}, {target: "jobs"}, {target: "books"}},
		proxy: &workerProxy{
			dir:      t.TempDir(),
			random:   rand.New(rand.NewPCG(number, testkit.Seed(t))),
			cutUntil: map[string]time.Time{},
			leases:   map[string]*lease{},
		},
	}
	server := httptest.NewServer(l.proxy)
	t.Cleanup(server.Close)
	l.proxyURL = server.URL

	var err error
	l.app, err = sql.Open("sqlite", filepath.Join(root, "app.db")+"?_pragma=busy_timeout(120000)")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.app.Close() })
	_, err = l.app.Exec("PRAGMA journal_mode = wal;" + l.outlog(root, "init"))
	require.NoError(t, err)

	l.writeSettings()
	l.startService()
	return l
}

func (l *workerLife) writeSettings() {
	const common = "pull: true, attempts: 1000, backoff: 10ms..50ms"
	text := "database: app.db\nhttp: 127.0.0.1:0\ndrain_timeout: 500ms\n"
	if l.hasReplica {
		text += fmt.Sprintf("replica: %q\n", "file://"+filepath.Join(l.root, "replica"))
		require.NoError(l.t, os.MkdirAll(filepath.Join(l.root, "replica"), 0o700))
	}

	targets := "deliver:\n  jobs: { %[1]s, types: [Order, Invoice] }\n"
	if l.hasBooks {
		targets = "deliver:\n  jobs: { %[1]s, types: [Order] }\n  books: { %[1]s, types: [Invoice], formerly: jobs }\n"
	}
	require.NoError(l.t, os.WriteFile(filepath.Join(l.folder, "outlog.yaml"), fmt.Appendf([]byte(text), targets, common), 0o600))
}

func (l *workerLife) moveRoute() {
	l.hasBooks = !l.hasBooks
	l.writeSettings()
}

func (l *workerLife) startService() {
	l.start()
	l.proxy.with(func() { l.proxy.serviceURL = l.service.url })
}

// addJobs commits a few events. Each aggregate has one type, because two targets have no common order.
func (l *workerLife) addJobs() {
	const insert = `INSERT INTO outbox (aggregate_type, aggregate_id, type, payload) VALUES ('order', ?, ?, ?)`
	types := []string{"Order", "Invoice", "Invoice"}

	for range 1 + l.random.IntN(5) {
		aggregate := l.random.IntN(6)
		eventType := types[aggregate%len(types)]
		j := &job{previous: l.lastJobs[aggregate], isInvoice: eventType == "Invoice"}
		l.lastJobs[aggregate] = j

		var number int
		l.proxy.with(func() {
			number = len(l.proxy.jobs)
			l.proxy.jobs = append(l.proxy.jobs, j)
			if j.previous != nil {
				j.previous.next = j
			}
		})
		_, err := l.app.Exec(insert, aggregate, eventType, strconv.Itoa(number))
		require.NoError(l.t, err)
	}
}

// startMissingWorkers replaces the workers that have ended or are told to. One of books ends when its target is gone.
func (l *workerLife) startMissingWorkers() {
	for _, w := range l.workers {
		if !w.isRunning() && (w.target == "jobs" || l.hasBooks) {
			l.startWorker(w)
		}
	}
}

func (w *workerProcess) isRunning() bool {
	select {
	case <-w.ended:
		return false
	default:
		return w.cmd != nil
	}
}

func (l *workerLife) startWorker(w *workerProcess) {
	styles := []string{"plain", "tasks", "processes"}
	if os.Getenv("OUTLOG_TEST_NODE_MODULES") != "" {
		styles = append(styles, "node", "node")
	}
	style := styles[l.startedWorkers%len(styles)]
	l.startedWorkers++

	cmd := exec.CommandContext(l.t.Context(), "python3", "-B", "testdata/worker.py", w.target, style)
	if style == "node" {
		cmd = exec.CommandContext(l.t.Context(), "node", "testdata/worker.mjs", w.target)
	}
	w.name = strconv.Itoa(l.startedWorkers)
	cmd.Env = append(os.Environ(), "PYTHONPATH=../../../clients/python", "OUTLOG_URL="+l.proxyURL+"/"+w.name)
	require.NoError(l.t, cmd.Start())

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // A signal may end it before it has set its handlers.
	}()
	l.t.Cleanup(func() { <-ended }) // The test's context has killed it.
	w.cmd, w.ended = cmd, ended
}

func (l *workerLife) anyWorker() *workerProcess { return l.workers[l.random.IntN(len(l.workers))] }

func (l *workerLife) signalWorker(signal os.Signal) {
	if w := l.anyWorker(); w.isRunning() {
		_ = w.cmd.Process.Signal(signal) // It may have just ended.
		w.cmd = nil
	}
}

// cutWorkerOff lets a worker's leases expire while its jobs continue.
func (l *workerLife) cutWorkerOff() {
	w := l.anyWorker()
	l.proxy.with(func() { l.proxy.cutUntil[w.name] = time.Now().Add(workerLease + time.Second) })
}

// revokeLease runs `outlog retry` for a job that is running.
func (l *workerLife) revokeLease() {
	var chosen *lease
	var eventID string
	l.proxy.with(func() {
		running := slices.DeleteFunc(slices.Collect(maps.Values(l.proxy.leases)), (*lease).mayBeOver)
		if len(running) > 0 {
			chosen = running[0]
			eventID = chosen.job.id
			chosen.job.revokedBefore = time.Now().Add(time.Hour)
		}
	})
	if chosen == nil {
		return
	}

	_ = l.command(l.folder, "retry", eventID, "--target", chosen.target).Run() // The job may have ended meanwhile.
	l.proxy.with(func() { chosen.job.revokedBefore = time.Now() })
}

// cancelJob runs `outlog cancel` for a job that is running.
func (l *workerLife) cancelJob(waits bool) {
	var chosen *job
	args := []string{"cancel", "--json"}
	l.proxy.with(func() {
		running := slices.DeleteFunc(slices.Collect(maps.Values(l.proxy.leases)), (*lease).mayBeOver)
		if len(running) == 0 {
			return
		}

		chosen = running[0].job
		chosen.isCancelled = true
		target := "jobs"
		if l.hasBooks && chosen.isInvoice {
			target = "books"
		}
		args = append(args, chosen.id, "--target", target)
	})
	if chosen == nil {
		return
	}
	if !waits {
		args = append(args, "--no-wait")
	}

	output, _ := l.command(l.folder, args...).Output() // The job may have succeeded meanwhile.
	var result struct{ State string }
	require.NoError(l.t, json.Unmarshal(output, &result), "%v: %s", args, output)
	if result.State == "given up" {
		l.proxy.with(func() { chosen.maxLeases = len(chosen.leases) })
	}
}

// drain waits until each job is acknowledged or cancelled, and outlog has none left.
func (l *workerLife) drain() {
	l.proxy.with(func() { l.proxy.isCalm = true })

	isDone := func() (areAllFinished bool) {
		l.startMissingWorkers()
		l.proxy.with(func() {
			areAllFinished = !slices.ContainsFunc(l.proxy.jobs, func(j *job) bool { return !j.mayBeFinished() })
		})
		return areAllFinished && l.outlog(l.folder, "deliveries", "--json") == ""
	}
	for deadline := time.Now().Add(testkit.Limit); !isDone(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			l.t.Fatalf("the jobs have stalled: %q\n%s\n%s", l.proxy.checkEnd(), l.outlog(l.folder, "deliveries"), l.serviceLog())
		}
	}
	l.service.stop()
}
