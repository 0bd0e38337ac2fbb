package node

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/internal/upkeep/health"
	"outlog/store"
)

const (
	// healthEvery is how often a running node checks its health.
	healthEvery = 5 * time.Second
	// noteWithin bounds a write to the history: it must not hold up a stop.
	noteWithin = time.Second
	// happenings is how many entries of the history one check logs at most.
	happenings = 100
)

// watchHealth checks the node's health until ctx ends. It logs when a reason begins and when
// it ends, and the changes that people made beside this process. The history gets the incidents,
// the start and the stop: a start without a stop is a process that was killed.
func (n *Node) watchHealth(ctx context.Context) {
	log := n.opts.logger("health")
	seen := n.lastHistoryEntry(ctx)
	open, err := health.ReadOpen(ctx, n.db.Reader())
	if err != nil && ctx.Err() == nil {
		log.Warn("could not read the open incidents", "error", err)
	}
	n.watch.Begin(time.Now(), open)
	defer n.watch.End()
	var integrity sync.WaitGroup
	defer integrity.Wait()
	suspected := n.suspectDamage(open)
	integrity.Go(func() { n.checkIntegrity(ctx, suspected) })
	n.note(ctx, "started")
	defer n.note(context.WithoutCancel(ctx), "stopped")
	var unstored []health.Change // a database in trouble gets them when it takes writes again
	var minute time.Time
	for look := 0; retry.Pause(ctx, healthEvery); look++ {
		if err := platform.KeepReserve(n.db.Path()); err != nil {
			log.Debug("no reserve for a full disk", "error", err)
		}
		f, list := n.check(ctx)
		if ctx.Err() != nil {
			return
		}
		if look%sampleEvery == 0 {
			n.sample(ctx, len(health.Sentences(list)) > 0)
		}
		n.watch.Log(log, f.Now, inDir(list, n.adviceDir()))
		unstored = append(unstored[max(0, len(unstored)-happenings):], n.watch.Update(f, list)...)
		for len(unstored) > 0 {
			if change := unstored[0]; !n.write(ctx, func(ctx context.Context, tx *store.Tx) error { return change.Note(ctx, tx) }) {
				break
			}
			unstored = unstored[1:]
		}
		if now := f.Now.Truncate(time.Minute); !now.Equal(minute) && n.noteDelays(ctx, f.Consumers) {
			minute = now
		}
		n.watch.Publish(time.Now(), inDir(list, platform.Absolute(n.adviceDir()))) // an alarm is read far from the working directory
		seen = n.logOperatorActions(ctx, log, seen)
	}
}

// shownDelay is the delay from which the charts show it. Storing less would write while all is well.
const shownDelay = 10 * time.Second

// noteDelays stores the consumers' delays for their charts, and reports whether there were any.
func (n *Node) noteDelays(ctx context.Context, all []health.ConsumerFacts) bool {
	late := slices.DeleteFunc(slices.Clone(all), func(c health.ConsumerFacts) bool { return c.Waits.Delay.Age < shownDelay })
	if len(late) > 0 {
		n.write(ctx, func(ctx context.Context, tx *store.Tx) (err error) {
			for i := 0; i < len(late) && err == nil; i++ {
				err = parked.Queue{Consumer: late[i].Name}.NoteDelay(ctx, tx, late[i].Waits.Delay.Age)
			}
			return err
		})
	}
	return len(late) > 0
}

// note adds the start or the stop of this process to the history.
func (n *Node) note(ctx context.Context, what string) {
	n.write(ctx, func(ctx context.Context, tx *store.Tx) error {
		return health.Note(ctx, tx, tx.Now(), what, fmt.Sprintf("pid %d", os.Getpid()))
	})
}

// write runs a transaction, and reports whether it is known to have committed. It returns after
// noteWithin even if it shares a transaction with a callback that hangs.
func (n *Node) write(ctx context.Context, do func(context.Context, *store.Tx) error) bool {
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	written := make(chan error, 1)
	go func() { written <- n.db.UpdateLazy(ctx, func(tx *store.Tx) error { return do(ctx, tx) }) }()
	var err error
	select {
	case err = <-written:
	case <-time.After(noteWithin):
		err = context.DeadlineExceeded
	}
	if err != nil {
		n.opts.logger("health").Debug("not in the history", "error", err)
	}
	return err == nil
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
