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
func (l *life) launchWithChild() (awaitReady func()) {
	testkit.NeedsPrograms(l.t, "sh", "sleep", "touch")
	started := l.newName("started")
	awaitReady = l.launch("--", "sh", "-c", `trap 'exit 0' TERM; touch "$0"; while :; do sleep 0.1; done`, started)
	l.await("the child", testkit.Limit, func() bool { return platform.Exists(started) })
	return awaitReady
}

// overlapReleases deploys a release with a new target, and then one that gives it another type. Each time the old
// outlog first handles some events of the new release. The target gets those, and ends with each aggregate's newest.
func (l *life) overlapReleases() {
	l.settle()
	audit := newReceiver(l.t, fmt.Sprint("audit", len(l.ledger)), "")
	before := l.postHealthy()

	for _, types := range []string{"Paid", "*"} {
		audit.types = types
		l.configureWith(append(slices.Clone(l.targets), audit))
		moveReminder := l.scheduleReminder()
		awaitTakeOver := l.launchWithChild()

		first := len(l.ledger)
		moveReminder()
		for range 3 {
			l.commit()
		}
		l.settle()
		if l.random.IntN(2) == 0 {
			l.service.kill()
		} else {
			l.service.stop()
		}
		awaitTakeOver()
		l.await("the events of the overlap", testkit.Limit, func() bool { return l.isUpToDate(audit, first) })
	}
	require.NotContains(l.t, audit.got(), before)
	l.outlog(l.folder, "verify")

	l.restart(func() {
		l.configure()
		l.outlog(l.folder, "targets", "remove", audit.name)
	})
}

// scheduleReminder commits an event for next week. move commits one that supersedes it, and is due in a moment.
func (l *life) scheduleReminder() (move func()) {
	app, aggregate := l.app(), fmt.Sprint("reminder-", len(l.ledger))
	remind := func(delay string) *event {
		n, e := l.enter(app)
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
func (l *life) isUpToDate(r *receiver, first int) bool {
	got := r.got()
	last := map[string]int{}
	for _, a := range r.all() {
		last[l.ledger[a.Payload.N].aggregate] = a.Payload.N
	}

	for n := first; n < len(l.ledger); n++ {
		e := l.ledger[n]
		_, arrived := got[n]
		if r.wants(e.kind) && (!arrived || last[e.aggregate] < n) {
			return false
		}
	}
	return true
}

// restoreNextToChild moves the data directory away while outlog runs an application, and restores a backup later.
func (l *life) restoreNextToChild() {
	l.backUp()
	l.service.stop()
	awaitReady := l.launchWithChild()
	awaitReady()
	l.commit()

	dir, logged := l.directory(), len(l.said())
	require.NoError(l.t, os.Rename(dir, l.newName("old")))
	l.losePostedEvents()
	l.commit()
	l.await("outlog to wait", testkit.Limit, func() bool { return bytes.Contains(l.said()[logged:], []byte("outlog waits")) })
	time.Sleep(time.Duration(l.random.IntN(3000)) * time.Millisecond)

	require.NoError(l.t, os.Mkdir(dir, 0o700), "outlog has made a new directory")
	require.NoError(l.t, os.CopyFS(dir, os.DirFS(l.backup)))
	awaitReady()
	l.settle()
	l.restart(func() {})
}
