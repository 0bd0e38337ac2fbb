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
	// checkWithin bounds the reads of a regular check. Nobody waits for it, so it has longer than Health.
	checkWithin = 2 * rules.Check
	// happenings is how many entries of the history one check logs at most.
	happenings = 100
)

// watchHealth checks the node's health until ctx ends. It logs when a reason begins and when
// it ends, and the changes that people made beside this process.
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
		if now := f.Now.Truncate(time.Minute); !now.Equal(minute) && n.noteDelays(f.Consumers) {
			minute = now
		}
		n.watch.Publish(time.Now(), inDir(list, platform.Absolute(n.adviceDir()))) // an alarm is read far from the working directory
		seen = n.logOperatorActions(ctx, log, seen)
	}
}

// shownDelay is the delay from which the charts show it. Storing less would write while all is well.
const shownDelay = 10 * time.Second

// noteDelays notes the consumers' delays for their charts, and reports whether there were any.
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

// lastHistoryEntry is the last entry of the history.
func (n *Node) lastHistoryEntry(ctx context.Context) int64 {
	last, err := health.ReadHistory(ctx, n.db, 0, 1)
	if err != nil || len(last) == 0 {
		return 0
	}
	return last[0].ID
}

// logOperatorActions logs the changes that people made since an entry, and returns the last one.
func (n *Node) logOperatorActions(ctx context.Context, log *slog.Logger, seen int64) int64 {
	list, err := health.ReadHistory(ctx, n.db, seen, happenings)
	if err != nil {
		return seen // the next check tries again
	}
	for _, h := range list {
		seen = h.ID
		switch h.What {
		case "started", "stopped", "trouble", "recovered", "notified": // this process, which has logged it
		default:
			log.Info("operator action by command", "what", h.What, "consumer", h.Consumer, "event", h.EventID, "detail", h.Detail)
		}
	}
	return seen
}
