package health

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/expiry"
	"outlog/internal/base/observe"
	"outlog/internal/base/private"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/health/rules"
	"outlog/store"
)

var now = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func ago(d time.Duration) time.Time { return now.Add(-d) }

// checker makes the regular checks of a watch.
type checker struct {
	Watch
	at      time.Time
	changes []Change
}

// checkerAt returns one whose first check is at a time.
func checkerAt(at time.Time) *checker {
	c := &checker{at: at.Add(-rules.CheckInterval)}
	c.Begin(c.at, nil)
	return c
}

// check finds the same for a while, and returns the reasons of the last check.
func (c *checker) check(d time.Duration, f Facts, others ...Reason) (list []Reason) {
	for range d / rules.CheckInterval {
		c.at = c.at.Add(rules.CheckInterval)
		f.Now = c.at
		c.changes = append(c.changes, c.Update(f, others)...)
		list = c.DatedReasons(f, others)
		c.Publish(c.at, list)
	}
	return list
}

// history returns the changes so far.
func (c *checker) history() (lines []string) {
	for _, change := range c.changes {
		sign := "+"
		if !change.Ended.IsZero() {
			sign = "-"
		}
		lines = append(lines, fmt.Sprint(sign, change.Component, ": ", change.Kind))
	}
	return lines
}

// reasonsAfter returns the reasons now, for facts that have been the same for a while.
func reasonsAfter(d time.Duration, f Facts) []Reason {
	return checkerAt(ago(d)).check(d+rules.CheckInterval, f)
}

// consumersWithStates returns consumers a, b, …, each with this state.
func consumersWithStates(n int, live consumer.Status, w PendingWork) (list []ConsumerFacts) {
	for i := range n {
		c := live
		c.Name, c.Engine.ActiveSince = string(rune('a'+i)), ago(time.Hour)
		list = append(list, ConsumerFacts{Consumer: Consumer{Name: c.Name}, Live: &c, Pending: w})
	}
	return list
}

// TestEachProblemIsReported after a minute, as what it is, and only at the stage that causes it. The symptoms
// and components are released.
func TestEachProblemIsReported(t *testing.T) {
	event := &delivery.FailedEvent{EventID: "E", AggregateType: "order", AggregateID: "1", Error: "no such host", Since: ago(time.Hour)}
	stands := RelayLag{StalledFor: time.Minute, OldestAge: time.Minute}
	waits := PendingWork{UntriedSince: ago(time.Minute)}
	for name, c := range map[string]struct {
		facts Facts
		want  []string // component, not_ready, symptom
	}{
		"healthy": {Facts{Consumers: consumersWithStates(3, consumer.Status{}, PendingWork{})}, nil},
		"writes fail, and so all wait": {Facts{Database: Database{WriteError: errors.New("disk I/O error"), FailingSince: ago(time.Second)},
			Relay: RelayFacts{RelayLag: stands, Outage: Outage{ago(time.Minute), "x"}}, Consumers: consumersWithStates(3, consumer.Status{Engine: private.ConsumerStatus{TroubleSince: ago(time.Minute)}}, waits)},
			[]string{"database true " + SymptomWritesFail}},
		"a callback holds the writer, and so all wait": {Facts{Database: Database{WriterHolder: "f", HolderSince: ago(time.Minute)}, Relay: RelayFacts{RelayLag: stands}, Consumers: consumersWithStates(9, consumer.Status{}, waits)},
			[]string{"database true " + SymptomSlowCallback}},
		"an own write on a busy machine": {Facts{Database: Database{WriterHolder: "f", HolderIsOwn: true, HolderSince: ago(slowOwnCallbackAfter)}}, nil},
		"an own write hangs":             {Facts{Database: Database{WriterHolder: "f", HolderIsOwn: true, HolderSince: ago(time.Minute)}}, []string{"database true " + SymptomWritesFail}},
		"a short callback":               {Facts{Database: Database{WriterHolder: "f", HolderSince: ago(time.Second / 2)}}, nil},
		"the file is gone":               {Facts{Database: Database{WriteError: fmt.Errorf("look: %w", store.ErrReplaced)}}, []string{"database true " + SymptomDatabaseGone}},
		"another program writes":         {Facts{Database: Database{WriteError: store.ErrLocked}}, []string{"database true " + SymptomDatabaseLocked}},
		"a read keeps the WAL":           {Facts{Database: Database{WAL: observe.WAL{Bytes: pinnedWALBytes, Oldest: &observe.Reading{Since: ago(pinnedWALAfter)}}}}, []string{"database true " + SymptomWALGrows}},
		"the broker is down":             {Facts{BrokerError: "no room", StreamReadOutage: Outage{ago(time.Minute), "x"}, Relay: RelayFacts{Outage: Outage{ago(time.Minute), "x"}, RelayLag: stands}}, []string{"broker true " + SymptomNotPublished}},
		"the relay is held up":           {Facts{Relay: RelayFacts{Outage: Outage{ago(time.Minute), "x"}, RelayLag: stands}}, []string{"relay true " + SymptomNotPublished}},
		"the relay stands still":         {Facts{Relay: RelayFacts{RelayLag: stands}}, []string{"relay true " + SymptomNotPublished}},
		"the mirror is held up":          {Facts{Relay: RelayFacts{Relay: Relay{Mirror: true}, Outage: Outage{ago(time.Minute), "x"}}}, []string{"mirror true " + SymptomNotPublished}},
		"consumers without the stream":   {Facts{StreamReadOutage: Outage{ago(time.Minute), "permission denied"}}, []string{"stream false " + SymptomStreamUnreadable}},
		"a handler holds the writer": {Facts{Database: Database{WriterHolder: "f", HolderSince: ago(time.Minute)}, Consumers: consumersWithStates(1, consumer.Status{Engine: private.ConsumerStatus{Overdue: true}}, PendingWork{})},
			[]string{"database true " + SymptomSlowCallback, "consumer a true " + SymptomHandlerHangs}},
		"a consumer is stalled": {Facts{Consumers: consumersWithStates(1, consumer.Status{}, waits)}, []string{"consumer a true " + SymptomNoProgress}},
		"dead":                  {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "a", Backlog: delivery.Backlog{Dead: 2, OldestFailure: event}}}}}, []string{"consumer a false " + SymptomDeadEvent}},
		"tried again": {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "a", Backlog: delivery.Backlog{Parked: 1, LongestFailing: event}}, Live: &consumer.Status{Engine: private.ConsumerStatus{ActiveSince: now}}}}},
			[]string{"consumer a false " + SymptomFailingEvent}},
		"refused by the broker":         {Facts{Relay: RelayFacts{Relay: Relay{Backlog: delivery.Backlog{Dead: 1, OldestFailure: event}}}}, []string{"relay false " + SymptomDeadEvent}},
		"effects under way, and later":  {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Backlog: delivery.Backlog{Parked: 5, Scheduled: 2}}, Live: &consumer.Status{}}}}, nil},
		"pruning fails":                 {Facts{PruningOutage: Outage{ago(time.Minute), "no such directory"}}, []string{"pruning false " + SymptomPruningBlocked}},
		"appends are refused":           {Facts{Disk: Disk{BudgetExhausted: "63 of 64 MiB are used"}}, []string{"disk true " + SymptomDiskFilling}},
		"appends will be refused":       {Facts{Disk: Disk{BudgetLow: "58 of 64 MiB are used"}}, []string{"disk false " + SymptomDiskFilling}},
		"little room on a large disk":   {Facts{Disk: Disk{Free: 256<<20 - 1, Total: 1 << 40}}, []string{"disk false " + SymptomDiskFilling}},
		"the same room on a small disk": {Facts{Disk: Disk{Free: 256<<20 - 1, Total: 1 << 30}}, nil},
		"a site without a line":         {Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Outage: Outage{ago(time.Minute), "x"}}}, []string{"headquarters false " + SymptomNotUploaded}},
		"no longer a site":              {Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Removed: true}}, []string{"headquarters false " + SymptomNotUploaded}},
		"the stream loses messages":     {Facts{Relay: RelayFacts{LossRisk: "work-queue"}}, []string{"stream false " + SymptomStreamLossy}},
		"the file is on a network":      {Facts{Database: Database{Risks: []error{store.ErrNetworkFS}}}, []string{"database false " + SymptomUnsafeLocation}},
		"killed again and again":        {Facts{Crashes: frequentCrashesPerHour}, []string{"node false " + SymptomKilled}},
	} {
		var got []string
		for _, r := range reasonsAfter(time.Minute, c.facts) {
			got = append(got, fmt.Sprintf("%s %v %s", r.Component, r.NotReady, r.Symptom))
			require.NotEmpty(t, r.Detail, name)
			require.NotEmpty(t, r.Advice, name)
			require.Contains(t, symptoms(t), r.Symptom, name)
			require.False(t, r.NotReady && r.Severity != Problem, name)
		}
		require.Equal(t, c.want, got, name)
	}
}

// TestBriefProblemsAreNotReported until its cause has lasted.
func TestBriefProblemsAreNotReported(t *testing.T) {
	require.Empty(t, reasonsAfter(0, Facts{Relay: RelayFacts{Outage: Outage{now, "x"}}}))
	require.Empty(t, reasonsAfter(30*time.Second, Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Outage: Outage{now, "x"}}}))
}

// TestWatchLogsStartAndEndOnce for each reason, however often it is seen, and dates it by the first check.
func TestWatchLogsStartAndEndOnce(t *testing.T) {
	c := checkerAt(now)
	var log testkit.Lines
	look := func(f Facts) []Reason {
		list := c.check(rules.CheckInterval, f)
		c.Log(log.Logger(), c.at, list)
		return list
	}
	look(Facts{BrokerError: "no room"})
	require.Equal(t, now, *look(Facts{BrokerError: "still no room"})[0].Since)
	require.Equal(t, 1, log.With("level=ERROR msg=\"problem detected\" reason=\"broker: no room\""))
	look(Facts{})
	look(Facts{})
	require.Equal(t, 1, log.With("level=INFO msg=\"problem ended\""))
	require.Equal(t, 1, log.With("problem detected"))
	look(Facts{BrokerError: "no room"})
	require.Equal(t, 2, log.With("problem detected"))
}

var waitingTarget = Facts{Consumers: consumersWithStates(1, consumer.Status{}, PendingWork{UntriedSince: ago(time.Minute)})}

// TestQueriesAdvanceNoTimer, however often and for however long.
func TestQueriesAdvanceNoTimer(t *testing.T) {
	c := checkerAt(now)
	c.check(rules.CheckInterval, waitingTarget)
	f := waitingTarget
	for f.Now = now; f.Now.Before(now.Add(time.Hour)); f.Now = f.Now.Add(time.Minute) {
		require.Empty(t, c.DatedReasons(f, nil))
	}
	require.Equal(t, Critical, WorstLevel(c.check(rules.StallTimeout, waitingTarget)))
}

// TestSlowCheckKeepsThePreviousReasons: it neither blames the storage nor forgets trouble, and is trouble itself if it lasts.
func TestSlowCheckKeepsThePreviousReasons(t *testing.T) {
	c, invalid := checkerAt(now), RowsInvalid.Reason("source app.db", "1 row cannot become an event", "correct it")
	before := c.check(time.Minute, waitingTarget, invalid)
	expired, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	slow := Facts{Database: Database{ReadError: expired.Err()}}
	require.Empty(t, Gather(expired, &c.Watch, &slow))

	during := c.check(45*time.Second, slow)
	require.Equal(t, before, during[:2])
	require.Len(t, during, 3)
	require.Equal(t, []any{SymptomSlowChecks, OK}, []any{during[2].Symptom, during[2].Level()})
	require.Equal(t, []string{"+source app.db: " + SymptomInvalidRows, "+consumer a: stall"}, c.history())

	c.check(time.Minute, slow)
	require.Equal(t, before, c.check(rules.CheckInterval, waitingTarget, invalid))
	require.Equal(t, []string{"+node: " + SymptomSlowChecks, "-node: " + SymptomSlowChecks}, c.history()[2:])
}

// TestUnreadableStageEndsNothing: an error of a reporter is the database's.
func TestUnreadableStageEndsNothing(t *testing.T) {
	c := checkerAt(now)
	c.check(time.Minute, Facts{}, RowsInvalid.Reason("source app.db", "1 row cannot become an event", "correct it"))
	Register(&c.Watch, func(context.Context, *Report) error { return errors.New("disk I/O error") })
	var f Facts
	require.Empty(t, Gather(t.Context(), &c.Watch, &f))
	require.Len(t, c.check(time.Minute, f), 2)
	require.Equal(t, []string{"+source app.db: " + SymptomInvalidRows, "+database: " + SymptomWritesFail}, c.history())
}

// TestOnlyStorageAlarms while it blocks other stages. The error that a source still has afterwards is no
// incident either, unless it stays.
func TestOnlyStorageAlarms(t *testing.T) {
	unstored := RowsNotStored.Reason("source app.db", "the disk is full", "make room")
	failing := waitingTarget
	failing.Database.WriteError = errors.New("disk I/O error")
	for symptom, f := range map[string]Facts{"database: " + SymptomWritesFail: failing, "disk: " + SymptomDiskFilling: {Disk: Disk{BudgetExhausted: "64 MiB are used"}}} {
		c := checkerAt(now)
		c.check(time.Hour, f, unstored)
		c.check(rules.SettleTime, Facts{}, unstored)
		require.Equal(t, []string{"+" + symptom, "-" + symptom}, c.history())
		c.check(rules.CheckInterval, Facts{}, unstored)
		require.Equal(t, []string{"+source app.db: " + SymptomFileNotRead}, c.history()[2:])
	}
}

// TestFullBudgetHidesNoStall, because targets can still work.
func TestFullBudgetHidesNoStall(t *testing.T) {
	c, f := checkerAt(now), waitingTarget
	f.Disk.BudgetExhausted = "64 MiB are used"
	c.check(time.Minute, f)
	require.Contains(t, c.history(), "+consumer a: stall")
}

// TestFullDiskNamesItsRootCause, although that is only a note by itself.
func TestFullDiskNamesItsRootCause(t *testing.T) {
	for _, disk := range []Disk{{BudgetLow: "58 MiB are used"}, {BudgetExhausted: "64 MiB are used"}, {Free: 1 << 20, Total: 1 << 30, LogBytes: 1 << 29}} {
		r := reasonsAfter(0, Facts{Disk: disk, PruningBlocker: Outage{now, "legacy has not received them"}, PruningBlockerAdvice: "resume legacy"})[0]
		require.Greater(t, r.Level(), OK)
		require.Contains(t, r.Detail, "because legacy has not received them")
		require.Contains(t, r.Advice, "resume legacy")
	}
}

// TestUncheckedStageKeepsItsIncident after a restart, and says so.
func TestUncheckedStageKeepsItsIncident(t *testing.T) {
	c := checkerAt(now)
	c.check(3*time.Minute, Facts{PruningOutage: Outage{now, "no such directory"}})
	c.Begin(c.at, c.openEntries)
	list := c.check(time.Minute, Facts{PruningNotRunYet: true})
	require.Len(t, list, 1)
	require.Equal(t, []any{SymptomNotRecovered, Degraded}, []any{list[0].Symptom, list[0].Level()})
	require.Len(t, c.history(), 1)
	require.Empty(t, c.check(rules.CheckInterval, Facts{}))
	require.Len(t, c.history(), 2)
}

// TestLockedOutSiteNeedsAResponse of headquarters, whose count begins again at each start.
func TestLockedOutSiteNeedsAResponse(t *testing.T) {
	link := func(answers int64, outage string) Facts {
		u := RelayFacts{Relay: Relay{Token: 1}, Responses: answers, NeedsOperator: outage == "rejected"}
		if outage != "" {
			u.Outage = Outage{now, outage}
		}
		return Facts{Upstream: u}
	}
	c := checkerAt(now)
	c.check(time.Minute, link(1, "rejected"))
	c.Begin(c.at, c.openEntries)
	c.check(time.Hour, link(0, "no route"))
	require.Equal(t, []string{"+headquarters: " + SymptomNotUploaded}, c.history())
	c.check(rules.CheckInterval, link(1, ""))
	require.Len(t, c.history(), 2)
}

// TestStateIsRebuiltFromHistory: without a saved state, open incidents keep their history entries,
// and are not reported again.
func TestStateIsRebuiltFromHistory(t *testing.T) {
	open := []Incident{
		{Key: Key{"consumer a", IncidentStall, Critical}, topic: rules.FlowTopic, Notified: true},
		{Key: Key{"source app.db", SymptomInvalidRows, Degraded}, topic: rules.OperatorTopic, Notified: true},
		{Key: Key{"disk", SymptomDiskFilling, Degraded}, topic: rules.DiskSpaceTopic, Notified: true},
	}
	c := checkerAt(now)
	c.state = stateOfIncidents(open)
	c.Begin(c.at, open)
	f := waitingTarget
	f.Disk.BudgetLow = "58 MiB are used"
	f.gathered.SetFacts("source app.db", rules.Facts{Dead: 30})
	for range 20 {
		c.check(rules.CheckInterval, f, RowsInvalid.Reason("source app.db", "30 rows", "correct them"))
		require.Empty(t, c.state.DueMessage().Kind)
	}
	require.Empty(t, c.history())

	delivered := Facts{Consumers: consumersWithStates(1, consumer.Status{}, PendingWork{})}
	delivered.Consumers[0].successes = 1
	require.Empty(t, c.check(rules.SettleTime+rules.CheckInterval, delivered))
	require.Len(t, c.history(), 3)
	require.Equal(t, rules.AllClear, c.state.DueMessage().Kind)
}

// TestKindsSurviveJSON by their names, of which no two are equal.
func TestKindsSurviveJSON(t *testing.T) {
	var sent, received []SentReason
	for _, k := range catalogue {
		require.Contains(t, symptoms(t), k.symptom)
		sent = append(sent, ToSend(k.Reason("stage", "detail", "advice")))
	}
	text, err := json.Marshal(sent)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &received))
	for i, k := range catalogue {
		require.True(t, k.Is(received[i].Received()), k.name)
		require.Equal(t, Level(k.cause.Level), received[i].Received().Level(), k.name)
	}
}

func TestRenewalOverdue(t *testing.T) {
	const day = 24 * time.Hour
	overdue := func(life, left time.Duration) bool {
		return expiry.IsRenewalOverdue(now.Add(left-life), now.Add(left), now)
	}
	require.Equal(t, []bool{false, true, false, true, true}, []bool{overdue(365*day, 8*day), overdue(365*day, 6*day), overdue(day, 3*time.Hour), overdue(day, 2*time.Hour), overdue(day, -day)})
	require.True(t, expiry.IsRenewalOverdue(time.Time{}, now.Add(6*day), now))
}

func TestStoppedTargetHasNoNextAttempt(t *testing.T) {
	c := ConsumerFacts{Consumer: Consumer{Name: "crm", Backlog: delivery.Backlog{Failing: 1, LongestFailing: &delivery.FailedEvent{Since: now}}}}
	require.Contains(t, Evaluate(Facts{Now: now, Consumers: []ConsumerFacts{c}}, rules.State{})[0].Advice, "no attempt is made")
}

func TestTargetIsNotTheRemedyWhileNothingCanBeStored(t *testing.T) {
	f := Facts{PruningBlocker: Outage{now, "crm has not received them"}, PruningBlockerAdvice: "remove crm"}
	db, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer db.Close()
	_, f.Database.WriteError = db.Exec(`PRAGMA max_page_count = 1; CREATE TABLE t (x)`)

	require.Contains(t, reasonsAfter(time.Minute, f)[0].Advice, "free space")
}

func TestFullDiskNamesALargeStream(t *testing.T) {
	disk := Disk{BudgetExhausted: "6 MiB are left", LimitedByFreeSpace: true, Total: 96 << 20, Free: 6 << 20, LogBytes: 4 << 20, StreamBytes: 64 << 20}
	require.Contains(t, reasonsAfter(0, Facts{Disk: disk})[0].Advice, "set a max_disk")
}

func TestFullDiskNamesTheLocalCopiesOfTheReplica(t *testing.T) {
	disk := Disk{BudgetExhausted: "6 MiB are left", LimitedByFreeSpace: true, Total: 96 << 20, Free: 6 << 20, LogBytes: 1 << 20, ReplicaBytes: 64 << 20}
	require.Contains(t, reasonsAfter(0, Facts{Disk: disk})[0].Detail, "local copies take 64")
}

func TestFullDiskNamesTheCopyOfAnUpgrade(t *testing.T) {
	disk := Disk{BudgetExhausted: "3 MiB are left", LimitedByFreeSpace: true, Total: 64 << 20, Free: 3 << 20, UpgradeCopies: []string{"copy"}}
	require.Contains(t, reasonsAfter(0, Facts{Disk: disk})[0].Advice, "before an upgrade, copy;")
}

func TestFullDiskNamesALargeWriteAheadLog(t *testing.T) {
	f := Facts{Disk: Disk{BudgetExhausted: "6 MiB are left", LimitedByFreeSpace: true, Total: 96 << 20, Free: 6 << 20, LogBytes: 100 << 10}}
	f.Database.WAL = observe.WAL{Bytes: 77 << 20, Pending: 77 << 20}
	require.Contains(t, reasonsAfter(0, f)[0].Advice, "external_checkpoint")
}

func TestStalledRelayAsksForARestartOnlyOfTheEmbeddedServer(t *testing.T) {
	for name, isExternal := range map[string]bool{"embedded": false, "external": true} {
		t.Run(name, func(t *testing.T) {
			c := checkerAt(now)
			lag := RelayLag{OldestAge: time.Hour, StalledFor: time.Hour}

			reasons := c.check(2*HungAfter, Facts{Relay: RelayFacts{External: isExternal, RelayLag: lag}})

			require.Len(t, reasons, 1)
			require.Equal(t, Critical, reasons[0].Level())
			require.Equal(t, isExternal, c.Hung(c.at) == "")
		})
	}
}
