//go:build unix

package simulation

import (
	"fmt"
	"slices"
	"syscall"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
)

// handOverReminders renames a target, moves a type to another target, and goes back, while reminders are
// pending and become due. Each reminder must reach the receiver that these targets share.
func (l *life) handOverReminders() {
	const deployments = 4
	l.settle()
	shared := newReceiver(l.t, "", "")
	prefix := fmt.Sprint("remind", len(l.ledger))
	target := func(suffix, types string) *receiver {
		return &receiver{name: prefix + suffix, types: types, url: shared.url}
	}
	releases := [][]*receiver{
		{target("a", "Due"), target("b", "Other")},
		{target("a", "Other"), target("b", "Due")},
		{target("c", "Due"), target("b", "Other")},
		{target("d", "Due")},
	}
	l.restart(func() { l.configureWith(slices.Concat(l.targets, releases[0])) })

	var reminders []int
	for range deployments {
		for range 3 {
			reminders = append(reminders, l.remindWithinASecond())
		}
		l.deploy(slices.Concat(l.targets, releases[l.random.IntN(len(releases))]))
	}

	l.await("the reminders", testkit.Limit, func() bool {
		got := shared.got()
		return !slices.ContainsFunc(reminders, func(n int) bool { _, arrived := got[n]; return !arrived })
	})
	l.outlog(l.folder, "verify")

	l.restart(func() {
		l.configure()
		for _, suffix := range []string{"a", "b", "c", "d"} {
			_ = l.command(l.folder, "targets", "remove", prefix+suffix).Run() // It may never have run.
		}
		require.NotContains(l.t, l.outlog(l.folder, "targets"), prefix)
	})
}

// remindWithinASecond commits a reminder, and returns its index in the ledger.
func (l *life) remindWithinASecond() int {
	app := l.app()
	n, e := l.enter(app)
	e.aggregate = fmt.Sprint("reminder-", n)
	e.kind = "Due"
	app.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, headers)
		VALUES ('order', ?, ?, ?, ?, json_object('not_before', strftime('%FT%H:%M:%fZ', 'now', ? || ' seconds')))`,
		e.aggregate, e.kind, payloadOf(n), app.key(n), fmt.Sprintf("%.3f", l.random.Float64()))
	return n
}

// deploy changes the targets by a reload, a restart, or a reload that a restart interrupts.
func (l *life) deploy(targets []*receiver) {
	l.configureWith(targets)
	switch l.random.IntN(3) {
	case 0:
		l.outlog(l.folder, "reload")
	case 1:
		l.restart(func() {})
	case 2:
		l.service.signal(syscall.SIGHUP)
		l.restart(func() {})
	}
}
