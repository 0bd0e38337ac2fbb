//go:build unix

package simulation

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
)

// launchWithChild is launch for `outlog run -- COMMAND`. It returns once the child runs.
func (sim *simulation) launchWithChild() (awaitReady func()) {
	testkit.NeedsPrograms(sim.t, "sh", "sleep", "touch")
	started := sim.newName("started")
	awaitReady = sim.launch("--", "sh", "-c", `trap 'exit 0' TERM; touch "$0"; while :; do sleep 0.1; done`, started)
	sim.await("the child", testkit.Limit, func() bool { return platform.Exists(started) })
	return awaitReady
}

// overlapReleases deploys a release with a new target, and then one that gives it another type. Each time the old
// outlog first handles some events of the new release. The target gets those, and ends with each aggregate's newest.
func (sim *simulation) overlapReleases() {
	sim.repairAndDrain()
	audit := newReceiver(sim.t, fmt.Sprint("audit", len(sim.ledger)), "")
	before := sim.postHealthy()

	for _, types := range []string{"Paid", "*"} {
		audit.types = types
		sim.configureWith(append(slices.Clone(sim.targets), audit))
		moveReminder := sim.scheduleReminder()
		awaitTakeOver := sim.launchWithChild()

		first := len(sim.ledger)
		moveReminder()
		for range 3 {
			sim.commit()
		}
		sim.repairAndDrain()
		if sim.random.IntN(2) == 0 {
			sim.service.kill()
		} else {
			sim.service.stop()
		}
		awaitTakeOver()
		sim.await("the events of the overlap", testkit.Limit, func() bool { return sim.isUpToDate(audit, first) })
	}
	require.NotContains(sim.t, audit.acceptedEvents(), before)
	sim.outlog(sim.folder, "verify")

	sim.restart(func() {
		sim.configure()
		sim.outlog(sim.folder, "targets", "remove", audit.name)
	})
}

// scheduleReminder commits an event for next week. move commits one that supersedes it, and is due in a moment.
func (sim *simulation) scheduleReminder() (move func()) {
	app, aggregate := sim.randomApp(), fmt.Sprint("reminder-", len(sim.ledger))
	remind := func(delay string) *event {
		n, e := sim.addToLedger(app)
		e.aggregate = aggregate
		app.exec(`INSERT INTO outbox (aggregate_type, aggregate_id, type, payload, event_id, headers)
			VALUES ('order', ?, ?, ?, ?, json_object('outlog_supersedes', strftime('%FT%H:%M:%fZ'), 'not_before', strftime('%FT%H:%M:%fZ', 'now', ?)))`,
			aggregate, e.kind, payloadOf(n), app.key(n), delay)
		return e
	}

	first := remind("+7 days")
	first.superseded = true
	return func() { remind("+0.3 seconds") }
}

// isUpToDate reports whether a receiver has its events from an index of the ledger on, and got the newest of each
// aggregate last.
func (sim *simulation) isUpToDate(r *receiver, first int) bool {
	got := r.acceptedEvents()
	last := map[string]int{}
	for _, a := range r.allArrivals() {
		last[sim.ledger[a.Payload.N].aggregate] = a.Payload.N
	}

	for n := first; n < len(sim.ledger); n++ {
		e := sim.ledger[n]
		_, arrived := got[n]
		if r.wants(e.kind) && (!arrived || last[e.aggregate] < n) {
			return false
		}
	}
	return true
}

// restoreNextToChild moves the data directory away while outlog runs an application, and restores a backup later.
func (sim *simulation) restoreNextToChild() {
	sim.backUp()
	sim.service.stop()
	awaitReady := sim.launchWithChild()
	awaitReady()
	sim.commit()

	dir, logged := sim.dataDir(), len(sim.serviceLog())
	require.NoError(sim.t, os.Rename(dir, sim.newName("old")))
	sim.losePostedEvents()
	sim.commit()
	sim.await("outlog to wait", testkit.Limit, func() bool { return bytes.Contains(sim.serviceLog()[logged:], []byte("outlog waits")) })
	time.Sleep(time.Duration(sim.random.IntN(3000)) * time.Millisecond)

	require.NoError(sim.t, os.Mkdir(dir, 0o700), "outlog has made a new directory")
	require.NoError(sim.t, os.CopyFS(dir, os.DirFS(sim.backup)))
	awaitReady()
	sim.repairAndDrain()
	sim.restart(func() {})
}
