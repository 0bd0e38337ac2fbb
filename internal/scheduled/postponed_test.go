package scheduled_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/manage"
	"outlog/outlogtest"
	"outlog/store"
)

// postponingJob works for some time in each call, and returns Later until a time after its first call.
type postponingJob struct {
	work, delay, until time.Duration
	firstCall          time.Time
}

func (j *postponingJob) handle(ctx context.Context, _ run) error {
	if j.firstCall.IsZero() {
		j.firstCall = time.Now()
	}
	if time.Since(j.firstCall) >= j.until {
		return nil
	}

	if err := sleep(ctx, j.work); err != nil {
		return err
	}
	return consumer.Later(errDevice, j.delay)
}

func TestJobThatKeepsReturningLater(t *testing.T) {
	testkit.OnlyInCI(t)
	const minute, noAlarm = time.Minute, time.Duration(0)
	cases := []struct {
		name          string
		period        time.Duration
		job           postponingJob
		applies       bool
		hasAuditTrail bool
		restarts      bool
		alarmAfter    time.Duration // from the job's first call
	}{
		{name: "each minute", period: 5 * minute, job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: 15 * minute},
		{
			name: "across a restart", period: 5 * minute, restarts: true,
			job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: 15 * minute,
		},
		{
			name: "in Apply", period: 5 * minute, applies: true,
			job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: 15 * minute,
		},
		{
			name: "in slow attempts without a delay", period: 5 * minute, restarts: true,
			job: postponingJob{work: 19 * time.Second, until: 25 * minute}, alarmAfter: 15 * minute,
		},
		{
			name: "while an audit trail gets the later runs", period: 5 * minute, hasAuditTrail: true,
			job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: 15 * minute,
		},
		{name: "past its next time", period: 20 * minute, job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: 20 * minute},
		{name: "within its period", period: 30 * minute, job: postponingJob{delay: minute, until: 25 * minute}, alarmAfter: noAlarm},
		{name: "for 12 minutes", period: minute, job: postponingJob{delay: minute, until: 12 * minute}, alarmAfter: noAlarm},
		{name: "once, for long", period: 5 * minute, job: postponingJob{delay: 25 * minute, until: 25 * minute}, alarmAfter: noAlarm},
		{
			name: "once, after long work", period: 5 * minute,
			job: postponingJob{work: 20 * minute, delay: 5 * minute, until: 25 * minute}, alarmAfter: noAlarm,
		},
	}

	for _, c := range testkit.Sample(cases) {
		inVirtualTime(t, c.name, func(t *testing.T) {
			route := pollDue.Do(c.job.handle)
			if c.applies {
				route = pollDue.Apply(func(ctx context.Context, _ *store.Tx, e run) error { return c.job.handle(ctx, e) })
			}
			jobs := withRoutes("jobs", route)
			jobs.HandlerTimeout = time.Hour
			var messages list[manage.Message]
			options := []outlogtest.Option{outlogtest.With(polling("@every " + c.period.String())), sendingTo(&messages), handling(jobs)}
			if c.hasAuditTrail {
				options = append(options, handling(withRoutes("audit", pollDue.Do(func(context.Context, run) error { return nil }))))
			}
			n := outlogtest.New(t, options...)
			firstCall := time.Now().Add(c.period)
			sleepUntil := func(sinceFirstCall time.Duration) { time.Sleep(time.Until(firstCall.Add(sinceFirstCall))) }

			if c.alarmAfter == noAlarm {
				sleepUntil(29 * minute)
				require.Empty(t, messages.all())
				return
			}

			sleepUntil(c.alarmAfter - 10*time.Second)
			require.Empty(t, messages.all())
			sleepUntil(c.alarmAfter + minute + 10*time.Second)
			require.Len(t, messages.all(), 1)
			require.Contains(t, messages.all()[0].Text, "consumer jobs has postponed the run")

			if c.restarts {
				n.Reopen(t.Context())
			}
			sleepUntil(24 * minute)
			require.Len(t, messages.all(), 1)
			sleepUntil(29 * minute)
			require.Len(t, messages.all(), 2)
			require.True(t, messages.all()[1].AllClear)
		})
	}
}
