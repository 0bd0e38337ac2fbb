package health

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/upkeep/delivery"
	"outlog/store"
)

var now = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func ago(d time.Duration) time.Time { return now.Add(-d) }

// named are consumers a, b, …, each with this state.
func named(n int, live consumer.Status, w Waits) (list []ConsumerFacts) {
	for i := range n {
		c := live
		c.Name = string(rune('a' + i))
		list = append(list, ConsumerFacts{Consumer: Consumer{Name: c.Name}, Live: &c, Waits: w})
	}
	return list
}

// TestEvaluate: each trouble is found, as what it is, and only at the part that
// causes it.
func TestEvaluate(t *testing.T) {
	event := &delivery.Failed{EventID: "E", AggregateType: "order", AggregateID: "1", Error: "no such host", Since: ago(time.Hour)}
	stands := Stands{Still: time.Minute, Waits: time.Minute}
	waits := Waits{Untried: ago(time.Minute)}
	for name, c := range map[string]struct {
		facts Facts
		want  []string // component, not_ready, symptom
	}{
		"healthy": {Facts{Consumers: named(3, consumer.Status{}, Waits{})}, nil},
		"writes fail, and so all wait": {Facts{Database: Database{Unwritable: errors.New("disk I/O error"), Since: ago(time.Second)},
			Relay: RelayFacts{Stands: stands, Outage: Spell{ago(time.Minute), "x"}}, Consumers: named(3, consumer.Status{TroubleSince: ago(time.Minute)}, waits)},
			[]string{"database true " + NoWrites}},
		"a callback holds the writer, and so all wait": {Facts{Database: Database{Holder: "f", HolderSince: ago(time.Minute)}, Relay: RelayFacts{Stands: stands}, Consumers: named(9, consumer.Status{}, waits)},
			[]string{"database true " + Holding}},
		"an own write on a busy machine": {Facts{Database: Database{Holder: "f", OwnHolder: true, HolderSince: ago(slowOwnCallbackAfter)}}, nil},
		"an own write hangs":             {Facts{Database: Database{Holder: "f", OwnHolder: true, HolderSince: ago(time.Minute)}}, []string{"database true " + NoWrites}},
		"a short callback":               {Facts{Database: Database{Holder: "f", HolderSince: ago(time.Second / 2)}}, nil},
		"the file is gone":               {Facts{Database: Database{Unwritable: fmt.Errorf("look: %w", store.ErrReplaced)}}, []string{"database true " + Replaced}},
		"another program writes":         {Facts{Database: Database{Unwritable: store.ErrLocked}}, []string{"database true " + Busy}},
		"a read keeps the WAL":           {Facts{Database: Database{WAL: store.WAL{Bytes: pinnedBytes, Oldest: &store.Reading{Since: ago(pinnedAfter)}}}}, []string{"database true " + WAL}},
		"the broker is down":             {Facts{Broker: "no room", Source: Spell{ago(time.Minute), "x"}, Relay: RelayFacts{Outage: Spell{ago(time.Minute), "x"}, Stands: stands}}, []string{"broker true " + Unstreamed}},
		"the relay is held up":           {Facts{Relay: RelayFacts{Outage: Spell{ago(time.Minute), "x"}, Stands: stands}}, []string{"relay true " + Unstreamed}},
		"the relay is for a moment":      {Facts{Relay: RelayFacts{Outage: Spell{ago(time.Second), "x"}}}, nil},
		"the relay stands still":         {Facts{Relay: RelayFacts{Stands: stands}}, []string{"relay true " + Unstreamed}},
		"the mirror is held up":          {Facts{Relay: RelayFacts{Relay: Relay{Mirror: true}, Outage: Spell{ago(time.Minute), "x"}}}, []string{"mirror true " + Unstreamed}},
		"consumers without the stream":   {Facts{Source: Spell{ago(time.Minute), "permission denied"}}, []string{"stream false " + SourceDown}},
		"a handler holds the writer": {Facts{Database: Database{Holder: "f", HolderSince: ago(time.Minute)}, Consumers: named(1, consumer.Status{Overdue: true}, Waits{})},
			[]string{"database true " + Holding, "consumer a true " + Hanging}},
		"a consumer is stalled": {Facts{Consumers: named(1, consumer.Status{}, waits)}, []string{"consumer a true " + Still}},
		"dead":                  {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "a", Backlog: delivery.Backlog{Dead: 2, Oldest: event}}}}}, []string{"consumer a false " + Dead}},
		"tried again": {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Name: "a", Backlog: delivery.Backlog{Parked: 1, Retried: event}}, Live: &consumer.Status{}}}},
			[]string{"consumer a false " + Retried}},
		"refused by the broker":         {Facts{Relay: RelayFacts{Relay: Relay{Backlog: delivery.Backlog{Dead: 1, Oldest: event}}}}, []string{"relay false " + Dead}},
		"effects under way, and later":  {Facts{Consumers: []ConsumerFacts{{Consumer: Consumer{Backlog: delivery.Backlog{Parked: 5, Later: 2}}, Live: &consumer.Status{}}}}, nil},
		"pruning fails":                 {Facts{Pruning: Spell{ago(time.Minute), "no such directory"}}, []string{"pruning false " + Pruning}},
		"appends are refused":           {Facts{Disk: Disk{Spent: "63 of 64 MiB are used"}}, []string{"disk true " + Filling}},
		"appends will be refused":       {Facts{Disk: Disk{Narrow: "58 of 64 MiB are used"}}, []string{"disk false " + Filling}},
		"little room on a large disk":   {Facts{Disk: Disk{Free: littleRoom - 1, Total: 1 << 40}}, []string{"disk false " + Filling}},
		"the same room on a small disk": {Facts{Disk: Disk{Free: littleRoom - 1, Total: 1 << 30}}, nil},
		"a site without a line":         {Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Outage: Spell{ago(apartAfter), "x"}}}, []string{"headquarters false " + Apart}},
		"a site without for a moment":   {Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Outage: Spell{ago(apartAfter / 2), "x"}}}, nil},
		"no longer a site":              {Facts{Upstream: RelayFacts{Relay: Relay{Token: 1}, Gone: true}}, []string{"headquarters false " + Apart}},
		"the stream loses messages":     {Facts{Relay: RelayFacts{Risk: "work-queue"}}, []string{"stream false " + Lossy}},
		"the file is on a network":      {Facts{Database: Database{Risks: []error{store.ErrNetworkFS}}}, []string{"database false " + Risky}},
		"killed again and again":        {Facts{Deaths: manyDeaths}, []string{"node false " + Killed}},
	} {
		c.facts.Now = now
		var got []string
		for _, r := range Evaluate(c.facts) {
			got = append(got, fmt.Sprintf("%s %v %s", r.Component, r.NotReady, r.Symptom))
			require.NotEmpty(t, r.Detail, name)
			require.NotEmpty(t, r.Advice, name)
			require.Contains(t, symptoms(t), r.Symptom, name)
			require.False(t, r.NotReady && r.Severity != Problem, name)
		}
		require.Equal(t, c.want, got, name)
	}
}

// TestWatchLogsTwoLines for each reason, however often it is seen, and dates it by
// the first look.
func TestWatchLogsTwoLines(t *testing.T) {
	var w Watch
	var log testkit.Lines
	look := func(at time.Duration, f Facts) []Reason {
		f.Now = now.Add(at)
		list := w.date(f.Now, Evaluate(f))
		w.Log(log.Logger(), f.Now, list)
		return list
	}
	down := Facts{Broker: "no room"}
	look(0, Facts{})
	look(time.Second, down)
	down.Broker = "still no room"
	require.Equal(t, now.Add(time.Second), *look(time.Minute, down)[0].Since)
	require.Equal(t, 1, log.With("level=ERROR msg=\"trouble found\" reason=\"broker: no room\""))
	look(time.Hour, Facts{})
	look(2*time.Hour, Facts{})
	require.Equal(t, 1, log.With("level=INFO msg=\"trouble ended\""))
	require.Equal(t, 1, log.With("trouble found"))
	look(3*time.Hour, down)
	require.Equal(t, 2, log.With("trouble found"))
}

// TestSourceGetsTimeAfterAFullLog: the error that a source still has from a full log is no new incident, unless it stays.
func TestSourceGetsTimeAfterAFullLog(t *testing.T) {
	var l reasons
	l.notReady("source app.db", Unread, ago(time.Hour), "", "")
	l.notReady("disk", Filling, ago(time.Hour), "", "")
	incidents := NewIncidents(ago(time.Hour), nil)
	require.Len(t, incidents.Update(now, l, nil), 1)
	incidents.Update(now.Add(5*time.Second), l[:1], nil)
	require.Empty(t, incidents.Open())
	incidents.Update(now.Add(WellLasts), l[:1], nil)
	require.Len(t, incidents.Open(), 1)
}

// TestDeathIsNoRecovery: failing deliveries that become dead have not recovered, until a delivery.
func TestDeathIsNoRecovery(t *testing.T) {
	crm := Component("crm")
	var l reasons
	l.add(crm, Retried, Problem, ago(time.Hour), "", "")
	l.add(crm, Dead, Problem, now, "", "")
	incidents := NewIncidents(ago(time.Hour), nil)
	require.Len(t, incidents.Update(now, l[:1], map[string]Progress{crm: {}}), 1)
	require.Empty(t, incidents.Update(now.Add(5*time.Second), l[1:], map[string]Progress{crm: {}}))
	changes := incidents.Update(now.Add(6*time.Second), l[1:], map[string]Progress{crm: {Success: now.Add(6 * time.Second)}})
	require.Len(t, changes, 1)
	require.NotZero(t, changes[0].Ended)
}

func TestStoppedTargetHasNoNextAttempt(t *testing.T) {
	c := ConsumerFacts{Consumer: Consumer{Name: "crm", Backlog: delivery.Backlog{Failing: 1, Retried: &delivery.Failed{Since: now}}}}
	require.Contains(t, Evaluate(Facts{Now: now, Consumers: []ConsumerFacts{c}})[0].Advice, "no attempt is made")
}
