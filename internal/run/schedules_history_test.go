package run

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	_ "time/tzdata" // for Europe/Berlin

	"github.com/stretchr/testify/require"

	"outlog/internal/base/retry"
	"outlog/internal/dev/testkit"
	"outlog/schedule"
)

// clockRole makes the test binary call serveWithClock.
const clockRole = "OUTLOG_TEST_CLOCK"

// serveWithClock runs the service with a clock that begins at a Unix time. It obeys the lines of its input until
// that ends, and prints a line after its start and after each command.
func serveWithClock(file, start string) error {
	var ahead atomic.Int64
	setClock := func(unix string) {
		seconds, _ := strconv.ParseInt(unix, 10, 64)
		ahead.Store(int64(time.Until(time.Unix(seconds, 0))))
	}
	setClock(start)
	read := func() (*Config, error) {
		config, err := Read(file)
		if err != nil {
			return nil, err
		}
		config.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		return config, nil
	}

	config, err := read()
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancelCause(context.Background())
	r, err := Open(ctx, config, Options{Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	if err != nil {
		stop(err)
		return err
	}

	obey := func() (err error) {
		fmt.Println("ready")
		lines := bufio.NewScanner(os.Stdin)
		for lines.Scan() {
			switch command := lines.Text(); command {
			case "reload":
				_, err = r.Reload(ctx, read)
			case "settle":
				err = r.awaitRuns(ctx)
			default:
				setClock(command)
				r.node.Schedules().Step(ctx)
			}
			if err != nil {
				return err
			}
			fmt.Println("done")
		}
		return nil
	}
	err = r.Run(ctx, func(string) error {
		go func() { stop(obey()) }()
		return nil
	})
	if cause := context.Cause(ctx); !errors.Is(cause, context.Canceled) {
		err = errors.Join(err, cause)
	}
	return errors.Join(err, r.Close())
}

// awaitRuns waits until no run is due, and every target has finished all runs.
func (r *Runner) awaitRuns(ctx context.Context) error {
	const selectUnfinished = `
		SELECT EXISTS (SELECT 1 FROM outlog_parked)
			OR EXISTS (SELECT 1 FROM outlog_consumers WHERE position < (SELECT max(position) FROM outbox))`

	ctx, cancel := context.WithTimeout(ctx, testkit.Limit)
	defer cancel()
	for retry.Sleep(ctx, 5*time.Millisecond) {
		isWaiting := r.node.Schedules().Step(ctx)
		var isUnfinished bool
		if err := r.reader.QueryRowContext(ctx, selectUnfinished).Scan(&isUnfinished); err != nil {
			return err
		}
		if !isWaiting && !isUnfinished {
			return nil
		}
	}
	return errors.New("the runs did not end")
}

// The changes of summer time in Berlin in 2027.
var (
	summerBegins = time.Date(2027, time.March, 28, 1, 0, 0, 0, time.UTC)
	summerEnds   = time.Date(2027, time.October, 31, 1, 0, 0, 0, time.UTC)
)

// latestNightly returns the latest time until now of a schedule for half past an hour in Berlin. It follows the
// manual, without package time's zones: a skipped time runs at the change, and a repeated one once.
func latestNightly(hour int, now time.Time) time.Time {
	for day := now.Truncate(24 * time.Hour).Add(24 * time.Hour); ; day = day.Add(-24 * time.Hour) {
		wall := day.Add(time.Duration(hour)*time.Hour + 30*time.Minute)
		inWinter, inSummer := wall.Add(-time.Hour), wall.Add(-2*time.Hour)

		at := inWinter
		if !inSummer.Before(summerBegins) && inSummer.Before(summerEnds) {
			at = inSummer
		} else if inSummer.Before(summerBegins) && !inWinter.Before(summerBegins) {
			at = summerBegins
		}
		if !at.After(now) {
			return at
		}
	}
}

// runKey is a time of a schedule.
type runKey struct {
	schedule string
	at       time.Time
}

// definition is the part of the settings that a backup has too.
type definition struct {
	nightlyHour  int
	nightlySince time.Time // when it got this hour
}

// history is a machine with a nightly and an hourly job. It knows only what their receiver can see.
type history struct {
	*testing.T
	rand     *rand.Rand
	dir, url string
	now      time.Time
	began    time.Time

	definition
	backup       *definition
	hasOwnTarget bool // for the nightly job

	child  *exec.Cmd
	input  io.WriteCloser
	output *bufio.Scanner

	mu        sync.Mutex
	due       map[runKey]bool // the latest times at the moments at which the service has run
	ids       map[runKey]string
	finished  map[runKey]bool
	running   map[string]bool // by schedule
	slowUntil chan struct{}   // closed unless jobs are slow
}

func (h *history) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var e struct {
		EventID string `json:"event_id"`
		Payload schedule.Run
	}
	body, _ := io.ReadAll(r.Body)
	if json.Unmarshal(body, &e) != nil {
		return // The sender was killed.
	}
	run := runKey{e.Payload.Schedule, e.Payload.At.UTC()}

	h.mu.Lock()
	for problem, applies := range map[string]bool{
		"reached the customer":    r.URL.Path == "/customer",
		"is not a latest time":    !h.due[run],
		"overlaps another run":    h.running[run.schedule],
		"has two ids":             h.ids[run] != "" && h.ids[run] != e.EventID,
		"repeats without a cause": h.finished[run],
	} {
		if applies {
			h.Errorf("the run %v %s", run, problem)
		}
	}
	h.ids[run] = e.EventID
	h.running[run.schedule] = true
	slowUntil := h.slowUntil
	h.mu.Unlock()

	select {
	case <-slowUntil:
	case <-r.Context().Done():
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.running, run.schedule)
	h.finished[run] = r.Context().Err() == nil
}

func (h *history) writeSettings() {
	ownTarget, types := "", "hourly, nightly"
	if h.hasOwnTarget {
		ownTarget, types = ", webhook: "+h.url, "hourly"
	}
	text := fmt.Sprintf(`
dir: log
http: 127.0.0.1:0
schedules:
  nightly: { cron: "30 %d * * *", timezone: Europe/Berlin%s }
  hourly: { cron: "0 * * * *", timezone: Europe/Berlin }
deliver:
  jobs: { webhook: %[3]s, types: [%s], timeout: 1h }
  customer: { webhook: %[3]s/customer }
`, h.nightlyHour, ownTarget, h.url, types)
	require.NoError(h, os.WriteFile(filepath.Join(h.dir, FileName), []byte(text), 0o600))
}

// latestTimes returns the runs that must have been done by now.
func (h *history) latestTimes() (runs []runKey) {
	if at := h.now.Truncate(time.Hour); at.After(h.began) {
		runs = append(runs, runKey{"hourly", at})
	}
	if at := latestNightly(h.nightlyHour, h.now); at.After(h.nightlySince) {
		runs = append(runs, runKey{"nightly", at})
	}
	return runs
}

// pass moves the clock by half hours, so that it stays ten minutes behind the times of the schedules.
func (h *history) pass(most time.Duration) {
	const step = 30 * time.Minute
	h.now = h.now.Add(step * time.Duration(1+h.rand.IntN(int(most/step))))
	if h.child != nil {
		h.allowLatestTimes()
		h.command(strconv.FormatInt(h.now.Unix(), 10))
	}
}

func (h *history) allowLatestTimes() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, run := range h.latestTimes() {
		h.due[run] = true
	}
}

func (h *history) start() {
	h.writeSettings()
	h.allowLatestTimes()

	h.child = exec.Command(os.Args[0], filepath.Join(h.dir, FileName), strconv.FormatInt(h.now.Unix(), 10))
	h.child.Env = append(os.Environ(), clockRole+"=1")
	h.child.Stderr = h.Output()
	var err error
	h.input, err = h.child.StdinPipe()
	require.NoError(h, err)
	output, err := h.child.StdoutPipe()
	require.NoError(h, err)
	require.NoError(h, h.child.Start())

	h.output = bufio.NewScanner(output)
	require.True(h, h.output.Scan(), "the service has not started")
}

func (h *history) command(line string) {
	_, err := fmt.Fprintln(h.input, line)
	require.NoError(h, err)
	require.True(h, h.output.Scan(), "the service has ended")
}

func (h *history) stop() {
	require.NoError(h, h.input.Close())
	err := h.child.Wait()
	h.child = nil
	require.NoError(h, err)
}

func (h *history) kill() {
	if h.child == nil {
		return
	}
	_ = h.child.Process.Kill() // It may have ended by itself.
	_ = h.child.Wait()
	h.child = nil
}

// awaitRunning waits until the hourly job runs, or until no job does.
func (h *history) awaitRunning(want bool) {
	require.Eventually(h, func() bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		if want {
			return h.running["hourly"]
		}
		return len(h.running) == 0
	}, testkit.Limit, time.Millisecond)
}

// beginSlowJobs returns while the hourly job runs, and its next time has come.
func (h *history) beginSlowJobs() (end func()) {
	slowUntil := make(chan struct{})
	h.mu.Lock()
	h.slowUntil = slowUntil
	h.mu.Unlock()

	h.now = h.now.Add(time.Hour)
	h.pass(2 * time.Hour)
	h.awaitRunning(true)
	h.now = h.now.Add(time.Hour)
	h.pass(2 * time.Hour)
	return func() { close(slowUntil) }
}

func (h *history) copyLog(from, to string) {
	require.NoError(h, os.RemoveAll(filepath.Join(h.dir, to)))
	require.NoError(h, os.CopyFS(filepath.Join(h.dir, to), os.DirFS(filepath.Join(h.dir, from))))
}

func (h *history) restore() {
	h.stop()
	h.copyLog("backup", "log")
	h.definition = *h.backup
	h.pass(3 * time.Hour)

	h.mu.Lock()
	clear(h.finished) // The latest times may run again. Their ids stay.
	h.mu.Unlock()
	h.start()
}

// historyStep is something that happens to the machine. The service runs before and after it.
type historyStep struct {
	name string
	do   func(*history)
}

var historySteps = []historyStep{
	{"time passes", func(h *history) { h.pass(4 * time.Hour) }},
	{"downtime", func(h *history) {
		h.stop()
		h.pass(10 * time.Hour)
		h.start()
	}},
	{"a kill while idle, and the job moves", func(h *history) {
		h.kill()
		h.pass(3 * time.Hour)
		h.hasOwnTarget = !h.hasOwnTarget
		h.start()
	}},
	{"a kill during a job", func(h *history) {
		end := h.beginSlowJobs()
		h.kill()
		h.awaitRunning(false)
		end()
		h.start()
	}},
	{"a reload during a job", func(h *history) {
		end := h.beginSlowJobs()
		h.command("reload")
		end()
	}},
	{"a reload moves the job", func(h *history) {
		h.hasOwnTarget = !h.hasOwnTarget
		h.writeSettings()
		h.command("reload")
	}},
	{"a reload changes the hour", func(h *history) { h.changeHour(1 + h.nightlyHour%3) }},
	{"a backup", func(h *history) {
		h.stop()
		h.copyLog("log", "backup")
		h.backup = new(h.definition)
		h.start()
	}},
	{"a restore", func(h *history) {
		if h.backup != nil {
			h.restore()
		}
	}},
}

func (h *history) changeHour(hour int) {
	if hour == h.nightlyHour {
		return
	}
	h.definition = definition{nightlyHour: hour, nightlySince: h.now}
	h.writeSettings()
	h.command("reload")
}

// take carries out a step, and expects that the latest time of each schedule has then run.
func (h *history) take(step historyStep) {
	h.Logf("%v: %s", h.now, step.name)
	step.do(h)
	h.command("settle")

	h.mu.Lock()
	defer h.mu.Unlock()
	for _, run := range h.latestTimes() {
		require.NotEmpty(h, h.ids[run], "the run %v was missed at %v", run, h.now)
	}
}

// TestRandomScheduleHistory: no run overlaps itself, no time has two ids, and only those times are missed that
// have a successor. The history passes both changes of summer time, with a schedule in the hour that they concern.
func TestRandomScheduleHistory(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	const lead = 3*time.Hour - 10*time.Minute
	h := &history{
		T: t, rand: rand.New(rand.NewPCG(testkit.Seed(t), 0)), dir: testkit.RealTempDir(t), now: summerBegins.Add(-lead),
		due: map[runKey]bool{}, ids: map[runKey]string{}, finished: map[runKey]bool{}, running: map[string]bool{},
		slowUntil: make(chan struct{}),
	}
	close(h.slowUntil)
	h.began = h.now
	h.definition = definition{nightlyHour: 2, nightlySince: h.now}

	server := httptest.NewServer(h)
	defer server.Close()
	h.url = server.URL
	h.start()
	defer h.kill()

	for _, change := range []time.Time{summerBegins, summerEnds} {
		h.take(historyStep{"the night of a change begins", func(h *history) {
			h.changeHour(2)
			h.now = change.Add(-lead)
			h.pass(30 * time.Minute)
		}})

		// The first steps neither change the hour nor restore, so the schedule meets the change.
		const stepsThatKeepTheHour = 6
		for h.now.Before(change.Add(2 * time.Hour)) {
			h.take(historyStep{"half an hour passes", func(h *history) { h.pass(30 * time.Minute) }})
			if h.rand.IntN(4) == 0 {
				h.take(historySteps[h.rand.IntN(stepsThatKeepTheHour)])
			}
		}

		for range testkit.Sized(1, 4) {
			for _, i := range h.rand.Perm(len(historySteps)) {
				h.take(historySteps[i])
			}
		}
	}
	h.stop()
}
