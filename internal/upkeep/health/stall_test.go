package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/upkeep/delivery"
)

// TestStallRule has a row for each clause of the rule and for each cause that a message reports.
// node.TestStallRuleRandom tests the rule on a running node.
func TestStallRule(t *testing.T) {
	minute := ago(time.Minute)
	untried := func(c *ConsumerFacts) { c.Waits.Untried, c.Waits.Unread = minute, 312 }
	failing := func(c *ConsumerFacts, since time.Time, recent int) {
		c.Retried, c.Failing, c.Parked = &delivery.Failed{EventID: "E", AggregateType: "order", AggregateID: "7", Error: "answered 401", Since: since}, 2, 2
		c.Live.LastFailureAt, c.Live.LastFailure, c.Live.SameFailureSince, c.Waits.Progress.FailingSince = now, "answered 401\nthe body", since, since
		for range recent {
			c.Waits.Recent = append(c.Waits.Recent, since)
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
		"idle":                         {func(*ConsumerFacts) {}, OK, ""},
		"an event waits":               {untried, Critical, silent},
		"not long enough":              {func(c *ConsumerFacts) { c.Waits.Untried = ago(Patience - 1) }, OK, ""},
		"another was delivered":        {func(c *ConsumerFacts) { untried(c); c.Live.LastSuccessAt = ago(Patience - 1) }, OK, ""},
		"the clock was set back":       {func(c *ConsumerFacts) { untried(c); c.LastSuccess = new(now.Add(time.Hour)) }, Critical, silent},
		"just started or resumed":      {func(c *ConsumerFacts) { untried(c); c.Live.ActiveSince = ago(time.Second) }, OK, ""},
		"resumed, and not noticed yet": {func(c *ConsumerFacts) { untried(c); c.Live.Paused = true }, OK, ""},
		"waiting for the rate":         {func(c *ConsumerFacts) { untried(c); c.Live.Throttled = true }, OK, ""},
		"an attempt is running":        {func(c *ConsumerFacts) { untried(c); c.Live.Running = 1 }, OK, ""},
		"paused":                       {func(c *ConsumerFacts) { untried(c); c.Paused = true }, OK, "crm was paused by a person"},
		"gone": {func(c *ConsumerFacts) {
			c.Paused, c.PausedReason, c.PausedSince, c.Waiting = true, GoneReason, &minute, 1
		}, Critical,
			"crm answered 410 Gone at 03:03 UTC, so outlog has stopped sending to it; 1 event is waiting"},
		"no worker": {func(c *ConsumerFacts) { untried(c); c.Live.NoRoom = true }, Critical,
			"crm has had no worker asking for events since 03:03 UTC; 312 events are waiting"},
		"no worker for a retry": {func(c *ConsumerFacts) { failing(c, minute, 1); c.Waits.Overdue, c.Live.NoRoom = minute, true }, Critical,
			"crm has had no worker asking for events since 03:03 UTC; 2 events are failing"},
		"one aggregate fails":       {func(c *ConsumerFacts) { failing(c, minute, 1) }, OK, warning},
		"for five minutes":          {func(c *ConsumerFacts) { failing(c, ago(failingLasts), 1) }, Degraded, warning},
		"failures among successes":  {func(c *ConsumerFacts) { failing(c, minute, 0) }, OK, warning},
		"two aggregates fail":       {func(c *ConsumerFacts) { failing(c, minute, 2) }, Critical, answered},
		"the second only just":      {func(c *ConsumerFacts) { failing(c, minute, 2); c.Waits.Recent[1] = now }, OK, warning},
		"running after a failure":   {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Running = 1 }, Critical, answered},
		"failing at a limited rate": {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Throttled = true }, Critical, answered},
		"failing before a restart":  {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.ActiveSince = now }, Critical, answered},
		"failing before a resume":   {func(c *ConsumerFacts) { failing(c, minute, 2); c.Live.Paused = true }, Critical, answered},
		"different answers": {func(c *ConsumerFacts) { failing(c, ago(24*time.Hour), 2); c.Live.SameFailureSince = now }, Critical,
			"crm has failed every attempt since 2026-01-01 03:04 UTC (answered 401); 2 events are failing"},
		"down, with one aggregate": {func(c *ConsumerFacts) { failing(c, minute, 1); c.Live.Down, c.Live.LastFailure = true, "no connection" }, Critical,
			"crm has failed every attempt since 03:03 UTC (no connection); 2 events are failing"},
		"down for a moment": {func(c *ConsumerFacts) { failing(c, ago(6*time.Second), 2); c.Live.Down = true }, OK, warning},
		"a handler hangs": {func(c *ConsumerFacts) {
			untried(c)
			c.Live.Running, c.Live.Overdue, c.Live.Handling, c.Live.HandlingFor = 1, true, "Placed E", time.Minute
		}, Critical, "crm has been handling Placed E for 1m0s; 312 events are waiting"},
	} {
		facts := ConsumerFacts{Consumer: Consumer{Name: "crm"}, Live: &consumer.Status{ActiveSince: ago(48 * time.Hour)}}
		c.change(&facts)
		v, text := Of(Evaluate(Facts{Now: now, Consumers: []ConsumerFacts{facts}}), "crm"), ""
		if len(v.Reasons) > 0 {
			text = v.Reasons[0].String()
		}
		require.Equal(t, c.text, text, name)
		require.Equal(t, c.level, v.Level, name)
	}
}

// TestWarningLastsAcrossEvents: when some event is failing at every check, the warning needs
// attention after five minutes, although each event soon succeeds. A healthy check starts over.
func TestWarningLastsAcrossEvents(t *testing.T) {
	var w Watch
	check := func(after time.Duration) Level {
		at := now.Add(after)
		c := ConsumerFacts{Consumer: Consumer{Name: "crm", Backlog: delivery.Backlog{Failing: 1, Retried: &delivery.Failed{Since: at}}}}
		return LevelOf(w.date(at, Evaluate(Facts{Now: at, Consumers: []ConsumerFacts{c}})))
	}
	require.Equal(t, []Level{OK, OK, Degraded}, []Level{check(0), check(failingLasts - 1), check(failingLasts)})
	w.date(now.Add(6*time.Minute), nil)
	require.Equal(t, OK, check(7*time.Minute))
}

// TestIncidentOutlastsConfiguration: a target does not recover by leaving the configuration.
func TestIncidentOutlastsConfiguration(t *testing.T) {
	for _, k := range []Key{{Component("crm"), Stall, Critical}, {Component("crm"), late, Degraded}} {
		var w Watch
		w.Begin(ago(time.Hour), []Incident{{Key: k, Since: ago(time.Hour)}})
		f := Facts{Now: now, Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "crm"}}}}
		list := w.DatedReasons(f, nil)
		require.Empty(t, w.Update(f, list))
		require.Equal(t, "not recovered", Of(list, "crm").State)
		require.Len(t, w.Update(Facts{Now: now}, nil), 1, "`targets remove` ends it")
	}
}

// TestUnconfiguredIncidentNeedsAttention unless the target is paused. It opens no second incident.
func TestUnconfiguredIncidentNeedsAttention(t *testing.T) {
	for _, k := range []Key{{Component("crm"), Stall, Critical}, {Component("crm"), late, Degraded}} {
		for paused, level := range map[bool]Level{false: Degraded, true: OK} {
			var w Watch
			w.Begin(ago(time.Hour), []Incident{{Key: k, Since: ago(time.Hour)}})
			f := Facts{Now: now, Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "crm", Paused: paused}}}}
			list := w.DatedReasons(f, nil)
			require.Equal(t, level, LevelOf(list))
			require.Empty(t, w.Update(f, list))
			require.Equal(t, paused, w.incidents.Open()[0].Acknowledged)
			require.Empty(t, w.DatedReasons(Facts{Now: now}, nil), "`targets remove` ends it")
		}
	}
}
