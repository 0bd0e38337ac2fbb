package node

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/dispatch"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
)

const (
	// regularCheckTimeout is longer than healthTimeout, because no caller waits for a regular check.
	checkWithin = 2 * rules.Check

	// maxActionsPerCheck limits the entries of the history that one check reads and logs.
	happenings = 100
)

// monitorHealth checks the node's health until ctx ends. It logs when a problem begins or ends, and
// what operators have changed from other processes. It also runs the checks for damage.
func (n *Node) watchHealth(ctx context.Context) {
	log := n.opts.logger("health")
	save := func() {
		if err := health.Save(ctx, n.db, &n.watch); err != nil {
			log.Debug("the state of the health checks is not saved yet", "error", err)
		}
	}

	seen := n.lastHistoryEntry(ctx)
	open, err := health.Start(ctx, n.db, &n.watch)
	if err != nil {
		log.Warn("could not read the open incidents", "error", err)
	}
	save()
	defer save()
	defer health.Stop(n.db, &n.watch)

	var integrity sync.WaitGroup
	defer integrity.Wait()
	suspected := n.suspectDamage(open)
	integrity.Go(func() { n.checkIntegrity(ctx, suspected) })

	var minute time.Time
	for look := 0; retry.Pause(ctx, rules.Check); look++ {
		if err := platform.KeepReserve(n.db.Path()); err != nil {
			log.Debug("no reserve for a full disk", "error", err)
		}

		f, others := n.check(ctx, checkWithin)
		if ctx.Err() != nil {
			return
		}
		n.watch.Update(f, others)
		save()

		list := n.watch.DatedReasons(f, others)
		if look%sampleEvery == 0 {
			n.sample(ctx, health.LevelOf(list) == health.Critical)
		}
		n.watch.Log(log, f.Now, inDir(list, n.adviceDir()))

		// Delays are recorded at most once a minute.
		thisMinute := f.Now.Truncate(time.Minute)
		if !thisMinute.Equal(minute) {
			if hadDelays := n.noteDelays(f.Consumers); hadDelays {
				minute = thisMinute
			}
		}

		// Notifications need an absolute path, because their readers are in another directory.
		n.watch.Publish(time.Now(), inDir(list, platform.Absolute(n.adviceDir())))
		seen = n.logOperatorActions(ctx, log, seen)
	}
}

// minChartedDelay is the smallest delay that is stored for the charts. With a lower threshold, even
// a healthy node would keep writing to the disk.
const shownDelay = 10 * time.Second

// recordDelays records the consumers' delays for their charts, and reports whether there were any.
func (n *Node) noteDelays(all []health.ConsumerFacts) bool {
	delays := map[string]time.Duration{}
	for _, c := range all {
		if c.Waits.Delay.Age >= shownDelay {
			delays[c.Name] = c.Waits.Delay.Age
		}
	}

	dispatch.NoteDelays(n.db, delays)
	return len(delays) > 0
}

// lastHistoryID returns the id of the history's newest entry, or 0 if no entry can be read.
func (n *Node) lastHistoryEntry(ctx context.Context) int64 {
	last, err := health.ReadHistory(ctx, n.db, 0, 1)
	if err != nil {
		return 0
	}
	if len(last) == 0 {
		return 0
	}
	return last[0].ID
}

// logOperatorActions logs the operators' actions that the history has after the entry lastID. It
// returns the lastID for the next call.
func (n *Node) logOperatorActions(ctx context.Context, log *slog.Logger, seen int64) int64 {
	list, err := health.ReadHistory(ctx, n.db, seen, happenings)
	if err != nil {
		return seen // The next check tries again.
	}

	for _, h := range list {
		seen = h.ID
		switch h.What {
		case "started", "stopped", "trouble", "recovered", "notified":
			continue // This process wrote the entry, and has logged it already.
		}
		log.Info("operator action by command",
			"what", h.What, "consumer", h.Consumer, "event", h.EventID, "detail", h.Detail)
	}
	return seen
}
