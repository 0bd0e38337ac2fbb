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
func (sim *simulation) handOverReminders() {
	const deployments = 4
	sim.repairAndDrain()
	shared := newReceiver(sim.t, "", "")
	prefix := fmt.Sprint("remind", len(sim.ledger))
	target := func(suffix, types string) *receiver {
		return &receiver{name: prefix + suffix, types: types, url: shared.url}
	}
	releases := [][]*receiver{
		{target("a", "Due"), target("b", "Other")},
		{target("a", "Other"), target("b", "Due")},
		{target("c", "Due"), target("b", "Other")},
		{target("d", "Due")},
	}
	sim.restart(func() { sim.configureWith(slices.Concat(sim.targets, releases[0])) })

	var reminders []int
	for range deployments {
		for range 3 {
			reminders = append(reminders, sim.remindWithinASecond())
		}
		sim.deploy(slices.Concat(sim.targets, releases[sim.random.IntN(len(releases))]))
	}

	sim.await("the reminders", testkit.Limit, func() bool {
		got := shared.acceptedEvents()
		return !slices.ContainsFunc(reminders, func(n int) bool { _, arrived := got[n]; return !arrived })
	})
	sim.outlog(sim.folder, "verify")

	sim.restart(func() {
		sim.configure()
		for _, suffix := range []string{"a", "b", "c", "d"} {
			_ = sim.command(sim.folder, "targets", "remove", prefix+suffix).Run() // It may never have run.
		}
		require.NotContains(sim.t, sim.outlog(sim.folder, "targets"), prefix)
	})
}

// remindWithinASecond commits a reminder, and returns its index in the ledger.
func (sim *simulation) remindWithinASecond() int {
	app := sim.randomApp()
	n, e := sim.addToLedger(app)
	e.aggregate = fmt.Sprint("reminder-", n)
	e.kind = "Due"
	app.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, headers)
		VALUES ('order', ?, ?, ?, ?, json_object('not_before', strftime('%FT%H:%M:%fZ', 'now', ? || ' seconds')))`,
		e.aggregate, e.kind, payloadOf(n), app.key(n), fmt.Sprintf("%.3f", sim.random.Float64()))
	return n
}

// deploy changes the targets by a reload, a restart, or a reload that a restart interrupts.
func (sim *simulation) deploy(targets []*receiver) {
	sim.configureWith(targets)
	switch sim.random.IntN(3) {
	case 0:
		sim.outlog(sim.folder, "reload")
	case 1:
		sim.restart(func() {})
	case 2:
		sim.service.signal(syscall.SIGHUP)
		sim.restart(func() {})
	}
}
