package run

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/deliver/document"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/deploy"
	"outlog/internal/run/check"
	"outlog/node"
	"outlog/schedule"
)

// jobFixture is an application whose schedules follow a clock that the test can move ahead.
type jobFixture struct {
	*app
	*runningService
	t          *testing.T
	job, other *receiver // JOB and OTHER in the settings
	ahead      atomic.Int64
}

// hourlyJob has a target of its own. Its retries are too slow to happen in a test.
const hourlyJob = "schedules:\n  report: { cron: '@hourly', webhook: JOB, backoff: 1h..24h }\n"

func newJobFixture(t *testing.T) *jobFixture {
	t.Parallel()
	f := &jobFixture{app: newApp(t), t: t, job: newReceiver(t), other: newReceiver(t)}

	// The test begins ten minutes after an hour, so no time of a schedule comes by itself.
	f.pass(time.Until(time.Now().Truncate(time.Hour).Add(70 * time.Minute)))
	return f
}

func (f *jobFixture) now() time.Time       { return time.Now().Add(time.Duration(f.ahead.Load())) }
func (f *jobFixture) pass(d time.Duration) { f.ahead.Add(int64(d)) }

func (f *jobFixture) settings(text string) *Config {
	text = strings.NewReplacer("JOB", f.job.url, "OTHER", f.other.url, "'@hourly'", "'@hourly', timezone: UTC").Replace(text)
	config := f.app.config(text)
	config.Now = f.now
	return config
}

// start returns once the schedules have stored their first times, which may be just after the ready line.
func (f *jobFixture) start(text string) {
	f.runningService = launch(f.t, f.settings(text))
	require.True(f.t, f.node.AwaitConsumers(testkit.Limited(f.t)))
}

func (f *jobFixture) reload(text string) serviceclient.ReloadResult {
	config := f.settings(text)
	result, err := f.Reload(f.t.Context(), func() (*Config, error) { return config, nil })
	require.NoError(f.t, err)
	return result
}

// kill stops the service, and leaves its directory as it was while it ran.
func (f *jobFixture) kill() {
	dir := f.currentConfig().Dir
	require.NoError(f.t, os.CopyFS(dir+".killed", os.DirFS(dir)))
	f.stop()
	require.NoError(f.t, os.RemoveAll(dir))
	require.NoError(f.t, os.Rename(dir+".killed", dir))
}

// nextHour lets an hour pass, and the schedules notice it.
func (f *jobFixture) nextHour() {
	f.pass(time.Hour)
	f.node.Schedules().Step(f.t.Context())
}

// settle waits until every target has finished or parked every event, and no run waits.
func (f *jobFixture) settle() {
	f.t.Helper()
	f.await(func() bool {
		isWaiting := f.node.Schedules().Step(f.t.Context())
		return !isWaiting && f.count(`SELECT count(*) FROM outlog_consumers WHERE position < (SELECT max(position) FROM outbox)`) == 0
	})
}

func (f *jobFixture) await(condition func() bool) {
	f.t.Helper()
	require.Eventually(f.t, condition, testkit.Limit, 5*time.Millisecond)
}

func (f *jobFixture) pause(target string) {
	_, err := admin.Pause(f.t.Context(), f.node.Store(), target, "test")
	require.NoError(f.t, err)
}

// requireLatestRun expects that a receiver's next event is the run of the current hour.
func (f *jobFixture) requireLatestRun(r *receiver) document.Event {
	f.t.Helper()
	e := testkit.Receive(f.t, r.got)

	var run schedule.Run
	require.NoError(f.t, json.Unmarshal(e.Payload, &run))
	require.Equal(f.t, f.now().Truncate(time.Hour).UTC(), run.At.UTC())
	return e
}

func (f *jobFixture) storedTargets() []string {
	names, err := consumerstate.Names(f.t.Context(), f.reader)
	require.NoError(f.t, err)
	return names
}

func (f *jobFixture) rowCount() (count int) {
	require.NoError(f.t, f.db.QueryRowContext(f.t.Context(), `SELECT count(*) FROM outbox`).Scan(&count))
	return count
}

// count returns the number that a query of the log yields.
func (s *runningService) count(query string) (count int) {
	require.NoError(s.t, s.reader.QueryRowContext(s.t.Context(), query).Scan(&count))
	return count
}

func TestOnlyATargetThatNamesAScheduleGetsItsRuns(t *testing.T) {
	f := newJobFixture(t)
	f.start(hourlyJob + "deliver:\n  all: { webhook: OTHER }\n  prefix: { webhook: OTHER, types: 'r*' }\n  paused: { pull: true }\n")

	f.settle()
	require.Empty(t, f.job.got, "a new schedule waits for its next time")

	f.nextHour()
	run := f.requireLatestRun(f.job)
	f.settle()

	require.Equal(t, "report outlog_schedule/report", run.Type+" "+run.AggregateType+"/"+run.AggregateID)
	require.Empty(t, run.Headers)
	require.Empty(t, f.other.got)
	require.Zero(t, f.count(`SELECT count(*) FROM outlog_parked`))
}

func TestOnlyTheLatestTimeRuns(t *testing.T) {
	t.Run("after downtime", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(hourlyJob)
		f.stop()

		f.pass(5 * time.Hour)
		f.start(hourlyJob)
		f.settle()

		f.requireLatestRun(f.job)
		require.Empty(t, f.job.got)
	})

	t.Run("after a pause", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(hourlyJob)
		f.pause("report")
		f.nextHour()
		f.nextHour()

		_, err := admin.Resume(t.Context(), f.node.Store(), "report", "test")
		require.NoError(t, err)
		f.settle()

		f.requireLatestRun(f.job)
		require.Empty(t, f.job.got)
	})

	t.Run("at a target that lags behind another", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(hourlyJob + "deliver:\n  slow: { webhook: OTHER, types: report }\n")
		f.pause("slow")
		for range 3 {
			f.nextHour()
			f.requireLatestRun(f.job)
			f.await(func() bool {
				return f.count(`SELECT position = (SELECT max(position) FROM outbox) FROM outlog_consumers WHERE name = 'report'`) == 1
			})
		}

		_, err := admin.Resume(t.Context(), f.node.Store(), "slow", "test")
		require.NoError(t, err)

		f.requireLatestRun(f.other)
	})

	t.Run("after a dead run", func(t *testing.T) {
		f := newJobFixture(t)
		f.job.answer(func(document.Event) int { return http.StatusBadRequest })
		f.start("schedules:\n  report: { cron: '@hourly', webhook: JOB, attempts: 1 }\n")
		f.nextHour()
		f.await(func() bool { return f.count(`SELECT count(*) FROM outlog_parked WHERE state = 'dead'`) == 1 })

		f.job.answer(nil)
		f.nextHour()

		f.requireLatestRun(f.job)
		f.await(func() bool {
			return f.count(`SELECT (SELECT count(*) FROM outlog_parked) + (SELECT count(*) FROM outlog_schedule_failures)`) == 0
		})
	})
}

func TestMissedTimeIsAnnouncedUnlessItHasExpired(t *testing.T) {
	for expires, wantRuns := range map[string]int{"": 1, "20m": 1, "5m": 0} {
		t.Run("expires "+expires, func(t *testing.T) {
			f := newJobFixture(t)
			text := "schedules:\n  report: { cron: '@hourly', webhook: JOB, expires: '" + expires + "' }\n"
			f.start(text)
			f.reload("")
			f.pass(time.Hour)

			result := f.reload(text)
			f.settle()

			require.Len(t, f.job.got, wantRuns)
			require.Equal(t, wantRuns, strings.Count(fmt.Sprint(result.Warnings), "so it runs at once"))
			require.Equal(t, wantRuns, strings.Count(f.logged.String(), "so it runs at once"))
		})
	}
}

func TestRunThatExpiresDuringDowntimeIsNoProblem(t *testing.T) {
	f := newJobFixture(t)
	const text = "schedules:\n  report: { cron: '@hourly', webhook: JOB, expires: 5m }\n"
	f.start(text)
	f.stop()
	f.pass(time.Hour)

	f.start(text)
	f.settle()

	require.Empty(t, f.job.got)
	require.Contains(t, f.logged.String(), "the run has expired")
	require.Zero(t, f.count(`SELECT count(*) FROM outlog_schedule_failures`))
}

func TestRunIsABatchOfItsOwn(t *testing.T) {
	f := newJobFixture(t)
	const text = "schedules:\n  report: { cron: '@hourly' }\ndeliver:\n  all: { webhook: JOB, types: [report, OrderPlaced], batch: 10, " +
		"batch_body: '{payload: map(.type)}' }\n"
	f.start("schedules:\n  report: { cron: '@hourly' }\ndeliver:\n  all: { pull: true, types: [report, OrderPlaced] }\n")
	f.emit("1", "OrderPlaced", "1")
	f.await(func() bool { return f.count(`SELECT count(*) FROM outbox`) == 1 })
	f.nextHour()
	f.emit("2", "OrderPlaced", "2")
	f.await(func() bool { return f.count(`SELECT count(*) FROM outbox`) == 3 })
	f.stop()

	f.start(text)
	f.settle()

	require.Contains(t, f.job.next(t, len(f.job.got)), `["report"]`)
}

func TestOnceDoesTheRunThatIsDue(t *testing.T) {
	f := newJobFixture(t)
	once(t, f.settings(hourlyJob))
	require.Empty(t, f.job.got, "the first start only stores the next time")

	f.pass(3 * time.Hour)
	once(t, f.settings(hourlyJob))
	require.Len(t, f.job.got, 1)
	f.requireLatestRun(f.job)

	f.pass(time.Hour)
	once(t, f.settings("schedules:\n  report: { cron: '@hourly' }\ndeliver:\n  new: { webhook: OTHER, types: report }\n"))
	require.Len(t, f.other.got, 1, "a job that has moved runs too")
	f.requireLatestRun(f.other)
}

func TestRunBelongsToNoTenant(t *testing.T) {
	f := newJobFixture(t)
	f.exec(`VACUUM INTO ?`, f.dir+"/tenant-a.db")
	f.exec(`VACUUM INTO ?`, f.dir+"/tenant-b.db")
	path := f.settings("").File
	text := "database: tenant-*.db\ndir: log\nhttp: 127.0.0.1:0\nschedules:\n  report: { cron: '@hourly', timezone: UTC, webhook: " + f.job.url + " }\n"
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	config, err := Read(path)
	require.NoError(t, err)
	config.Now = f.now
	f.runningService = launch(t, config)

	f.nextHour()
	f.settle()

	require.Equal(t, "report", f.requireLatestRun(f.job).AggregateID)
	require.Empty(t, f.job.got)
}

func TestJobMoves(t *testing.T) {
	doneBy := func(doer string) string {
		types := map[string]string{doer: ", report"}
		return fmt.Sprintf("schedules:\n  report: { cron: '@hourly' }\ndeliver:\n"+
			"  a: { pull: true, types: [A%s] }\n  b: { webhook: JOB, types: [B%s] }\n  c: { webhook: OTHER, types: [C%s] }\n",
			types["a"], types["b"], types["c"])
	}

	t.Run("without its earlier runs", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(doneBy("b"))

		for _, doer := range []string{"c", "b", "c"} {
			require.Empty(t, f.reload(doneBy(doer)).Warnings)
			f.nextHour()
			f.requireLatestRun(map[string]*receiver{"b": f.job, "c": f.other}[doer])
			f.settle()
		}

		require.Zero(t, f.count(`SELECT count(*) FROM outlog_parked`))
		require.Zero(t, len(f.job.got)+len(f.other.got))
	})

	t.Run("with its waiting run", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(doneBy("a"))
		f.nextHour()

		result := f.reload(doneBy("b"))

		require.Equal(t, []string{"b takes over 1 event of type report from a"}, result.Warnings)
		f.requireLatestRun(f.job)
		f.settle()
		f.await(func() bool { return f.count(`SELECT count(*) FROM outlog_parked`) == 0 })
	})

	t.Run("to the application's first target", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(hourlyJob)
		f.nextHour()
		f.settle()

		f.reload("schedules:\n  report: { cron: '@hourly' }\ndeliver:\n  jobs: { webhook: OTHER, types: report }\n")
		f.settle()
		require.Empty(t, f.other.got, "it begins with the oldest event, but repeats no run")

		f.nextHour()
		f.requireLatestRun(f.other)
	})
}

func TestOwnTargetEndsWithItsSchedule(t *testing.T) {
	testkit.OnlyInCI(t)
	const crm = "deliver:\n  crm: { webhook: OTHER, types: OrderPlaced }\n"
	const withWaitingRun = "schedules:\n  report: { cron: '@hourly', pull: true }\n" + crm

	t.Run("at a reload", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(withWaitingRun)
		f.nextHour()

		report, err := check.Config(t.Context(), f.settings(crm).Config)
		require.NoError(t, err)
		result := f.reload(crm)

		require.Empty(t, report.RemovedTargets)
		require.Empty(t, append(report.Warnings, result.Warnings...))
		f.await(func() bool { return len(f.storedTargets()) == 1 })
		require.Empty(t, f.node.Status().Schedules)
	})

	t.Run("at a start", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(withWaitingRun)
		f.nextHour()
		f.stop()

		f.start("")

		f.await(func() bool { return slices.Equal(f.storedTargets(), []string{"crm"}) })
	})

	t.Run("after its running job", func(t *testing.T) {
		f := newJobFixture(t)
		begun, mayEnd := make(chan bool), make(chan bool)
		f.job.answer(func(document.Event) int {
			close(begun)
			<-mayEnd
			return http.StatusOK
		})
		f.start(hourlyJob)
		f.nextHour()
		testkit.Receive(t, begun)

		f.reload("")
		stored := f.storedTargets()
		outstanding, err := deploy.Outstanding(t.Context(), f.reader)
		close(mayEnd)

		require.NoError(t, err)
		require.Empty(t, outstanding, "it is no cause for an alarm")
		require.Equal(t, []string{"report"}, stored)
		f.await(func() bool { return len(f.storedTargets()) == 0 })
	})

	t.Run("unless it owes an event of the application", func(t *testing.T) {
		f := newJobFixture(t)
		f.start(withWaitingRun)
		f.emit("1", "report", "1")
		f.await(func() bool { return f.count(`SELECT count(*) FROM outbox`) == 1 })

		result := f.reload(crm)

		require.Contains(t, strings.Join(result.Warnings, "\n"), "report is no longer configured, and keeps 1 waiting event")
		require.Equal(t, []string{"crm", "report"}, f.storedTargets())
	})
}

func TestOwnTargetIsNotTheApplicationsFirst(t *testing.T) {
	testkit.OnlyInCI(t)
	const crm = "deliver:\n  crm: { webhook: OTHER }\n"
	const prunesAtOnce = "retention: 60s\n"

	for name, between := range map[string]string{"while it exists": hourlyJob, "after it has ended": ""} {
		t.Run(name, func(t *testing.T) {
			f := newJobFixture(t)
			for _, payload := range []string{"1", "2", "3"} {
				f.emit("7", "OrderPlaced", payload)
				once(t, f.settings(prunesAtOnce+hourlyJob))
				f.pass(time.Hour)
			}
			once(t, f.settings(prunesAtOnce+between))
			require.Equal(t, 3, f.rowCount(), "no target has had these rows")

			once(t, f.settings(between+crm))

			require.Len(t, f.other.got, 3)
		})
	}
}

func TestRunsArePrunedWithoutATargetForTheApplication(t *testing.T) {
	f := newJobFixture(t)
	for range 4 {
		once(t, f.settings("retention: 60s\n"+hourlyJob))
		f.pass(time.Hour)
	}

	f.pass(-time.Hour)
	f.start(hourlyJob)

	require.Len(t, f.job.got, 3)
	require.Equal(t, 1, f.count(`SELECT count(*) FROM outbox`))
}

func TestConsoleRunsAScheduleNow(t *testing.T) {
	f := newJobFixture(t)
	f.start(hourlyJob)
	act := func(schedule, confirm string) int {
		response, err := http.PostForm(f.url()+"/status/act", url.Values{"do": {"run"}, "consumer": {schedule}, "confirm": {confirm}})
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		return response.StatusCode
	}

	_, overview := requestTo(t, f.url(), "GET /status/")
	require.Contains(t, overview, `value="run">Run now`)
	require.Equal(t, 1, strings.Count(overview, ">report<"), "the schedule and its own target share a card")

	require.Equal(t, http.StatusBadRequest, act("unknown", "yes"))
	require.Equal(t, http.StatusOK, act("report", ""))
	f.settle()
	require.Empty(t, f.job.got, "the first request only asks")

	require.Equal(t, http.StatusOK, act("report", "yes"))
	f.settle()
	require.Len(t, f.job.got, 1)

	_, history := requestTo(t, f.url(), "GET /status/history")
	require.Contains(t, history, "run now")
}

func TestIdleSchedulesWriteNothing(t *testing.T) {
	f := newJobFixture(t)
	text := "schedules:\n"
	for i := range 100 {
		text += fmt.Sprintf("  job%d: { cron: '@hourly' }\n", i)
	}
	text += "deliver:\n  jobs:\n    pull: true\n    types:\n"
	for i := range 100 {
		text += fmt.Sprintf("      - job%d\n", i)
	}
	f.start(text)
	log, err := sql.Open("sqlite", node.DatabasePath(f.currentConfig().Dir))
	require.NoError(t, err)
	defer log.Close()
	log.SetMaxOpenConns(1)
	commitCount := func() (version int64) {
		require.NoError(t, log.QueryRowContext(t.Context(), `PRAGMA data_version`).Scan(&version))
		return version
	}

	// The start's own writes may still come, so one quiet round is enough.
	f.await(func() bool {
		before := commitCount()
		for range 10 {
			f.pass(time.Second)
			f.node.Schedules().Step(t.Context())
		}
		return commitCount() == before
	})
	require.Len(t, f.node.Status().Schedules, 100)
}

func TestLeasedRunIsNotSkippedAfterAKill(t *testing.T) {
	f := newJobFixture(t)
	const text = hourlyJob + "deliver:\n  reports: { pull: true, types: report }\n"
	f.start(text)
	f.nextHour()
	first := f.workerRequest("?wait=1m&lease=1h", "")
	f.requireLatestRun(f.job)
	f.await(func() bool { return f.count(`SELECT position FROM outlog_consumers WHERE name = 'report'`) == 1 })

	f.kill()

	// The other target is ready, so the next run is appended while the worker still has the first.
	f.pass(time.Hour)
	f.start(text)
	f.requireLatestRun(f.job)

	require.Empty(t, f.workerRequest("?wait=1s", "").Events, "the runs would overlap")
	f.workerRequest("/ack", first.receipts())
	second := f.workerRequest("?wait=1m", "")
	require.NotEqual(t, first.Events[0].EventID, second.Events[0].EventID)
}
