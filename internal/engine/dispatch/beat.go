package dispatch

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// A checkpoint changes at least one page that belongs to its target alone, however few results it has.
// So many targets store their successes on a common beat, which slows down as their number grows, and
// the pages written per second stay about the same. The tail has each success meanwhile.

const (
	fewTargets             = parked.FewTargets // have no beat
	flushIntervalPerTarget = 200 * time.Millisecond
	maxFlushInterval       = 5 * time.Second

	// joinTime is how long a shared transaction waits for the others whose timers have ended with its own.
	joinTime = 5 * time.Millisecond
)

// flushSchedule is a series of moments. With a period of 0, every moment belongs to it.
type flushSchedule struct {
	start    time.Time
	interval time.Duration
}

// next returns the first moment of the beat that is not before t.
func (s flushSchedule) next(t time.Time) time.Time {
	if s.interval == 0 {
		return t
	}
	return s.start.Add((t.Sub(s.start) + s.interval - 1).Truncate(s.interval))
}

// every returns a beat that all members of the group have in common.
func (g *Group) every(interval time.Duration) flushSchedule {
	return flushSchedule{g.createdAt, interval}
}

// flushInterval returns the time between the checkpoints that store only successes, or 0 with few targets.
func (g *Group) flushInterval() time.Duration {
	beyondFew := max(g.targets.Load()-fewTargets, 0)
	return min(time.Duration(beyondFew)*flushIntervalPerTarget, maxFlushInterval)
}

// sharedTx is one shared transaction.
type sharedTx struct {
	work       []func(*store.Tx) error
	done       chan struct{} // closed when the fields below are set
	err        error
	workFailed bool // err came from one of work, so nothing was committed
}

// commit is store.DB.UpdateLazy for work that is not urgent. It shares its transaction with the work
// that other members bring at about the same time. If any of that fails, each part runs alone.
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

// runSharedTx waits for the other members of a round, and runs it.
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
