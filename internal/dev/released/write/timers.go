package main

import (
	"context"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/released"
	"outlog/node"
	"outlog/outbox"
)

const (
	year = 365 * 24 * time.Hour

	// soon is the delay of a reminder that becomes due after the recording has ended.
	soon = 40 * time.Second
)

// everyReminder has a reminder in each state, as the aggregate is named. An operator then sends early-1, and
// cancels discarded-1. Once last-1 has arrived, all have been read.
var everyReminder = []struct {
	name       string
	delay      time.Duration
	supersedes bool
}{
	{name: "pending-1", delay: year},
	{name: "moved-1", delay: year / 2},
	{name: "moved-2", delay: year, supersedes: true},
	{name: "cancelled-1", delay: year},
	{name: "cancelled-2", supersedes: true},
	{name: "overdue-1", delay: soon},
	{name: "blocking-1", delay: year},
	{name: "blocking-2"},
	{name: "early-1", delay: year},
	{name: "discarded-1", delay: year},
	{name: "last-1"},
}

// leaveTimers leaves everyReminder in a Go program, and the events that it has published in its mirror.
func leaveTimers(ctx context.Context, dir string) error {
	return liveWithMirror(ctx, dir, func(n, m *node.Node) error {
		ids := map[string]string{}
		for _, r := range everyReminder {
			aggregate, _, _ := strings.Cut(r.name, "-")
			event := outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Changed", Data: released.Fact{N: 1}, Supersedes: r.supersedes}
			if r.delay > 0 {
				event.NotBefore = time.Now().Add(r.delay)
			}
			appended, err := released.AppendAll(ctx, n, event)
			if err != nil {
				return err
			}
			ids[r.name] = appended[0].ID
		}

		waitFor := func(aggregate string) error {
			for _, each := range []*node.Node{n, m} {
				query := `
					SELECT count(*) = 2 AND EXISTS (SELECT 1 FROM calls WHERE aggregate = '` + aggregate + `')
					FROM effects WHERE aggregate = '` + aggregate + `'`
				if err := reaches(ctx, each.Store(), query); err != nil {
					return err
				}
			}
			return nil
		}
		if err := waitFor("last"); err != nil {
			return err
		}

		if _, err := admin.Discard(ctx, n.Store().Engine(), admin.Selector{EventID: ids["discarded-1"]}, "paid"); err != nil {
			return err
		}
		if _, err := admin.Retry(ctx, n.Store().Engine(), admin.Selector{EventID: ids["early-1"]}, ""); err != nil {
			return err
		}
		return waitFor("early")
	})
}

// leaveTimersRun kills outlog with everyReminder. The target audit is paused, and has read none of them.
func leaveTimersRun(in released.Installation) {
	receiver := released.NewReceiver(in.T, nil)
	in = in.Sending(receiver)
	createTableWithHeaders(in)
	in.Write("outlog.yaml", released.TypesConfig("crm: Reminded", "audit: Reminded"))

	service := in.Start("run")
	in.Do("pause audit")
	emitEveryReminder(in, "", func(name string) func() bool { return receiver.Has("crm", name) })
	in.Until("the successes are stored", holds(in, logFile, `SELECT count(*) = 4 FROM outlog_inbox WHERE consumer = 'crm' AND applied_at > 0`))
	service.Kill()
	require.False(in.T, receiver.Has("crm", "overdue-1")(), "a reminder became due before the kill")
}

// leaveTimersSite stops a site with everyReminder, and its headquarters.
func leaveTimersSite(f released.Fleet) {
	createTableWithHeaders(f.Installation)
	headquarters := f.StartHeadquarters()
	site := f.StartSite()

	emitEveryReminder(f.Installation, " --dir app.db", func(name string) func() bool { return f.Receiver.Has("webhook", name) })
	site.Stop()
	headquarters.Stop()
	require.False(f.T, f.Receiver.Has("webhook", "overdue-1")(), "a reminder became due before the stop")
}

// emitEveryReminder commits the rows of everyReminder, and acts as the operator, with further flags.
func emitEveryReminder(in released.Installation, flags string, hasArrived func(name string) func() bool) {
	for _, r := range everyReminder {
		headers := map[string]string{}
		if r.delay > 0 {
			headers["not_before"] = time.Now().Add(r.delay).UTC().Format(time.RFC3339)
		}
		if r.supersedes {
			headers["outlog_supersedes"] = time.Now().UTC().Format(time.RFC3339)
		}
		emitWithHeaders(in, "Reminded", r.name, headers)
	}
	in.Until("all rows are read", hasArrived("last-1"))

	in.Do("discard order/discarded --delayed --reason paid" + flags)
	in.Do("retry " + in.Explain("order/early" + flags)[0].EventID + flags)
	in.Until("a reminder is sent early", hasArrived("early-1"))
}

func createTableWithHeaders(in released.Installation) {
	in.CreateTable()
	in.Exec("app.db", `ALTER TABLE outbox ADD COLUMN headers TEXT`)
}
