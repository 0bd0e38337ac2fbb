package dispatch

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// A checkpoint writes at least one page that belongs to its target alone, however few results it has. With
// many targets, that would wear out the disk. So they store their successes on a common schedule, whose
// interval grows with their number. The ack log keeps each success safe meanwhile.
const (
	flushIntervalPerTarget = 200 * time.Millisecond // It counts for each target beyond parked.FewTargets.
	maxFlushInterval       = 5 * time.Second

	// joinTime is how long a shared transaction waits for other members whose timers have fired too.
	joinTime = 5 * time.Millisecond
)

// flushSchedule is a series of evenly spaced times. With an interval of 0, any time is on schedule.
type flushSchedule struct {
	start    time.Time
	interval time.Duration
}

// next rounds t up to the schedule.
func (s flushSchedule) next(t time.Time) time.Time {
	if s.interval == 0 {
		return t
	}
	return s.start.Add((t.Sub(s.start) + s.interval - 1).Truncate(s.interval))
}

// every returns a schedule on which all members of the group flush at the same times.
func (g *Group) every(interval time.Duration) flushSchedule {
	return flushSchedule{g.createdAt, interval}
}

// flushInterval returns the time between the checkpoints that store only successes, or 0 with few targets.
func (g *Group) flushInterval() time.Duration {
	beyondFew := max(g.targets.Load()-parked.FewTargets, 0)
	return min(time.Duration(beyondFew)*flushIntervalPerTarget, maxFlushInterval)
}

// sharedTx is one transaction with the work of several members.
type sharedTx struct {
	work       []func(*store.Tx) error
	done       chan struct{} // closed when the fields below are set
	err        error
	workFailed bool // err came from one member's work, so nothing was committed.
}

// commit is like store.DB.UpdateLazy, but shares the transaction with other members that call it at about
// the same time. If the work of one member fails, each member repeats its own work alone.
func (g *Group) commit(ctx context.Context, work func(*store.Tx) error) error {
	if g.targets.Load() < 2 {
		return g.db.UpdateLazy(ctx, work)
	}

	g.mu.Lock()
	shared := g.openTx
	isLeader := shared == nil
	if isLeader {
		shared = &sharedTx{done: make(chan struct{})}
		g.openTx = shared
	}
	shared.work = append(shared.work, work)
	g.mu.Unlock()

	if isLeader {
		g.runSharedTx(context.WithoutCancel(ctx), shared)
	}
	<-shared.done

	if shared.workFailed {
		return g.db.UpdateLazy(ctx, work)
	}
	return shared.err
}

// runSharedTx waits for other members to join a transaction, and then runs it.
func (g *Group) runSharedTx(ctx context.Context, shared *sharedTx) {
	defer close(shared.done)

	time.Sleep(joinTime)
	g.mu.Lock()
	g.openTx = nil
	g.mu.Unlock()

	shared.err = g.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for _, work := range shared.work {
			if err := work(tx); err != nil {
				shared.workFailed = true
				return err
			}
		}
		return nil
	})
}
