package health

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/private"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health/rules"
)

// TestFactsOfATarget has a row for each source of a fact, and for each cause that a sentence reports. The
// facts have been the same for a minute. node.TestStallRuleRandom tests them on a running node.
func TestFactsOfATarget(t *testing.T) {
	minute := ago(time.Minute)
	untried := func(c *ConsumerFacts) { c.Pending.UntriedSince, c.Pending.Waiting = minute, 312 }
	failing := func(c *ConsumerFacts, since time.Time, recent int) {
		c.LongestFailing, c.Failing, c.Parked = &delivery.FailedEvent{EventID: "E", AggregateType: "order", AggregateID: "7", Error: "answered 401", Since: since}, 2, 2
		c.Live.LastFailureAt, c.Live.LastFailure, c.Live.Engine.SameFailureSince, c.Pending.Progress.FailingSince = now, "answered 401\nthe body", since, since
		for range recent {
			c.Pending.NewFailureTimes = append(c.Pending.NewFailureTimes, since)
		}
	}
	const (
		silent   = "crm has received nothing since 03:03 UTC; 312 events are waiting"
		warning  = "crm has 2 failing events, the oldest of order/7: answered 401"
		answered = "crm has answered 401 to every request since 03:03 UTC; 2 events are failing"
	)
	for name, c := range map[string]struct {
		change func(*ConsumerFacts)
		level  Level
		text   string
	}{
		"idle":                   {func(*ConsumerFacts) {}, OK, ""},
		"an event waits":         {untried, Critical, silent},
		"the clock was set back": {func(c *ConsumerFacts) { untried(c); c.LastSuccess = new(now.Add(time.Hour)) }, Critical, silent},
		"waiting for the rate":   {func(c *ConsumerFacts) { untried(c); c.RateInterval = time.Minute }, OK, ""},
		"waiting for the pace":   {func(c *ConsumerFacts) { untried(c); c.Pending.Progress.SendInterval = time.Minute }, OK, ""},
		"workers come rarely":    {func(c *ConsumerFacts) { untried(c); c.Patient = true }, OK, ""},
		"not started yet":        {func(c *ConsumerFacts) { untried(c); c.Live.Engine.ActiveSince = time.Time{} }, OK, ""},
		"an attempt is running":  {func(c *ConsumerFacts) { untried(c); c.Live.Running, c.Live.Engine.HandlingFor = 1, time.Minute }, OK, ""},
		"paused":                 {func(c *ConsumerFacts) { untried(c); c.Paused = true }, OK, "crm was paused"},
		"gone": {func(c *ConsumerFacts) {
			c.Paused, c.PausedBy, c.PausedSince, c.Pending.Waiting = true, parked.ByReceiver, &minute, 1
		}, Critical,
			"crm answered 410 Gone at 03:03 UTC, so outlog has stopped sending to it; 1 event is waiting"},
		"no worker": {func(c *ConsumerFacts) { untried(c); c.Live.Engine.NoRoom = true }, Critical,
			"crm has had no worker asking for events since 03:03 UTC; 312 events are waiting"},
		"no worker for a retry": {func(c *ConsumerFacts) {
			failing(c, minute, 1)
			c.Pending.RetryOverdueSince, c.Live.Engine.NoRoom = minute, true
			c.Live.LastFailureAt = minute
		}, Critical,
			"crm has had no worker asking for events since 03:03 UTC; 2 events are failing"},
		"one aggregate fails":       {func(c *ConsumerFacts) { failing(c, minute, 1) }, OK, warning},
		"failures among successes":  {func(c *ConsumerFacts) { failing(c, minute, 0) }, OK, warning},
		"two aggregates fail":       {func(c *ConsumerFacts) { failing(c, minute, 2) }, Critical, answered},
		"running after a failure":   {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Running = 1 }, Critical, answered},
		"failing at a limited rate": {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Throttled = true }, Critical, answered},
		"failing before a restart":  {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Engine.ActiveSince = now }, Critical, answered},
		"different answers": {func(c *ConsumerFacts) { failing(c, ago(24*time.Hour), 2); c.Live.Engine.SameFailureSince = now }, Critical,
			"crm has failed every attempt since 2026-01-01 03:04 UTC (answered 401); 2 events are failing"},
		"down, with one aggregate": {func(c *ConsumerFacts) { failing(c, minute, 1); c.Live.Down, c.Live.LastFailure = true, "no connection" }, Critical,
			"crm has failed every attempt since 03:03 UTC (no connection); 2 events are failing"},
		"a handler hangs": {func(c *ConsumerFacts) {
			untried(c)
			c.Live.Running, c.Live.Engine.Overdue, c.Live.Engine.Handling, c.Live.Engine.HandlingFor = 1, true, "Placed E", time.Minute
		}, Critical, "crm has been handling Placed E for 1m; 312 events are waiting"},
	} {
		facts := ConsumerFacts{Consumer: Consumer{Name: "crm"}, Live: &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: ago(48 * time.Hour)}}}
		c.change(&facts)
		v, text := ConsumerVerdict(reasonsAfter(time.Minute, Facts{Consumers: []ConsumerFacts{facts}}), "crm"), ""
		if len(v.Reasons) > 0 {
			text = v.Reasons[0].String()
		}
		require.Equal(t, c.text, text, name)
		require.Equal(t, c.level, v.Level, name)
	}
}

// runningTargetFacts returns the facts of a running target.
func runningTargetFacts(change func(*ConsumerFacts)) Facts {
	c := ConsumerFacts{Consumer: Consumer{Name: "crm"}, Live: &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: ago(time.Hour)}}}
	change(&c)
	return Facts{Head: 9, Consumers: []ConsumerFacts{c}}
}

// TestAdviceForADeadWorker, whose leases have just ended as failures.
func TestAdviceForADeadWorker(t *testing.T) {
	list := reasonsAfter(time.Minute, runningTargetFacts(func(f *ConsumerFacts) {
		f.Pending.UntriedSince = ago(time.Minute)
		f.Live.Engine.NoRoom = true
		f.Live.LastFailureAt, f.Live.LastFailure = now.Add(time.Minute), "the lease ended"
	}))
	require.Contains(t, list[0].Detail, "the lease ended")
	require.Regexp(t, "^if no worker is running, start one", list[0].Advice)
}

// failWritesDuringAnOutage lets c see a long outage of a receiver, and returns facts in which writes fail too.
func failWritesDuringAnOutage(c *checker) Facts {
	facts := runningTargetFacts(func(f *ConsumerFacts) {
		f.Pending.UntriedSince = now
		f.Live.LastFailureAt, f.Live.LastFailure = now, "no connection"
	})
	c.check(2*HungAfter, facts)

	facts.Database.WriteError = errors.New("disk I/O error")
	return facts
}

// A receiver returns from a long outage while the log cannot be written.
func TestStallDuringFailingWritesAsksForNoRestart(t *testing.T) {
	c := checkerAt(now)
	facts := failWritesDuringAnOutage(c)

	live := facts.Consumers[0].Live
	live.LastSuccessAt, live.LastFailureAt = c.at, time.Time{}
	verdict := ConsumerVerdict(c.check(time.Minute, facts), "crm")

	require.Empty(t, c.Hung(c.at))
	require.Equal(t, adviceBlocked, verdict.Reasons[0].Advice)
}

func TestOnlyARecentFailureIsBlamedWhileWritesFail(t *testing.T) {
	c := checkerAt(now)
	facts := failWritesDuringAnOutage(c)

	verdict := ConsumerVerdict(c.check(time.Minute, facts), "crm")
	require.NotContains(t, verdict.Reasons[0].Detail, "no connection")
	require.Equal(t, adviceBlocked, verdict.Reasons[0].Advice)

	facts.Consumers[0].Live.LastFailureAt = c.at
	verdict = ConsumerVerdict(c.check(rules.CheckInterval, facts), "crm")
	require.Contains(t, verdict.Reasons[0].Detail, "no connection")
}

// TestBatchWaitsForItsRate, which is no stall unless the last attempt has failed.
func TestBatchWaitsForItsRate(t *testing.T) {
	for failure, want := range map[string]Level{"": OK, "answered 500": Critical} {
		list := reasonsAfter(80*time.Second, runningTargetFacts(func(f *ConsumerFacts) {
			f.RateInterval, f.Batch = 600*time.Millisecond, 100
			f.Pending.UntriedSince = ago(time.Minute)
			if failure != "" {
				f.Live.LastFailureAt, f.Live.LastFailure = now.Add(time.Minute), failure
			}
		}))
		require.Equal(t, want, WorstLevel(list), list)
	}
}

// TestStallNamesTheCommonestError too, if the last attempt was that of an old event with another.
func TestStallNamesTheCommonestError(t *testing.T) {
	list := reasonsAfter(time.Minute, runningTargetFacts(func(f *ConsumerFacts) {
		f.Pending.UntriedSince = ago(time.Minute)
		f.Failing = 40
		f.LongestFailing = &delivery.FailedEvent{EventID: "OLD", Error: "answered 422"}
		f.TypicalFailing = &delivery.FailedEvent{EventID: "NEW", Error: "answered 500"}
		f.Live.LastFailureAt, f.Live.LastFailure = now, "answered 422"
	}))
	require.Contains(t, list[0].Detail, "(answered 422; the commonest error of its failing events: answered 500)")
	require.Contains(t, list[0].Advice, "`outlog explain NEW`")
}

// TestOneEventMustKeepFailing to need attention. After the clock was set back, the stopwatch decides.
func TestOneEventMustKeepFailing(t *testing.T) {
	for age, want := range map[time.Duration]Level{10 * time.Second: OK, time.Hour: Degraded, -time.Hour: Degraded} {
		c := checkerAt(now)
		failing := func() Level {
			return WorstLevel(c.check(rules.CheckInterval, runningTargetFacts(func(f *ConsumerFacts) {
				f.Failing, f.LongestFailing = 1, &delivery.FailedEvent{Since: c.at.Add(-age)}
				f.successes = c.at.Unix()
			})))
		}
		for range rules.LongFailureTime / rules.CheckInterval {
			require.Equal(t, OK, failing())
		}
		require.Equal(t, want, failing())
		c.check(rules.CheckInterval, runningTargetFacts(func(*ConsumerFacts) {}))
		require.Equal(t, OK, failing())
	}
}

// TestIncidentOutlastsConfiguration: a target does not recover by leaving the configuration. That needs
// attention unless it is paused, and opens no second incident.
func TestIncidentOutlastsConfiguration(t *testing.T) {
	for paused, level := range map[bool]Level{false: Degraded, true: OK} {
		c := checkerAt(now)
		c.check(time.Minute, runningTargetFacts(func(f *ConsumerFacts) { f.Pending.UntriedSince, f.Pending.Delay.FirstUndelivered = now, 3 }))
		list := c.check(time.Hour, runningTargetFacts(func(f *ConsumerFacts) {
			f.Live, f.Paused = nil, paused
			f.Pending.Delay.FirstUndelivered = 3
		}))
		require.Equal(t, level, WorstLevel(list))
		require.True(t, slices.ContainsFunc(list, NotRecovered.Is))
		require.Equal(t, paused, c.latest.Incidents[0].Acknowledged)
		require.Equal(t, []string{"+consumer crm: stall"}, c.history())
		require.Empty(t, c.check(rules.CheckInterval, Facts{Head: 9}), "`targets remove` ends it")
		require.Len(t, c.history(), 2)
	}
}
