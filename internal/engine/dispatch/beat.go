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
	fewTargets    = parked.FewTargets // have no beat
	beatPerTarget = 200 * time.Millisecond
	slowestBeat   = 5 * time.Second

	// gathering is how long a shared transaction waits for the others whose timers have ended with its own.
	gathering = 5 * time.Millisecond
)

// flushSchedule is a series of moments. With a period of 0, every moment belongs to it.
type flushSchedule struct {
	start  time.Time
	period time.Duration
}

// next returns the first moment of the beat that is not before t.
func (b flushSchedule) next(t time.Time) time.Time {
	if b.period == 0 {
		return t
	}
	return b.start.Add((t.Sub(b.start) + b.period - 1).Truncate(b.period))
}

// every returns a beat that all members of the group have in common.
func (g *Group) every(period time.Duration) flushSchedule { return flushSchedule{g.began, period} }

// period returns the time between the checkpoints that store only successes, or 0 with few targets.
func (g *Group) period() time.Duration {
	beyondFew := max(g.targets.Load()-fewTargets, 0)
	return min(time.Duration(beyondFew)*beatPerTarget, slowestBeat)
}

// round is one shared transaction.
type round struct {
	work    []func(*store.Tx) error
	done    chan struct{} // closed when the fields below are set
	err     error
	spoiled bool // err came from one of work, so nothing was committed
}

// commit is store.DB.UpdateLazy for work that is not urgent. It shares its transaction with the work
// that other members bring at about the same time. If any of that fails, each part runs alone.
func (g *Group) commit(ctx context.Context, work func(*store.Tx) error) error {
	if g.targets.Load() < 2 {
		return g.db.UpdateLazy(ctx, work)
	}
	g.mu.Lock()
	r := g.round
	first := r == nil
	if first {
		r = &round{done: make(chan struct{})}
		g.round = r
	}
	r.work = append(r.work, work)
	g.mu.Unlock()
	if first {
		g.lead(context.WithoutCancel(ctx), r)
	}
	<-r.done
	if r.spoiled {
		return g.db.UpdateLazy(ctx, work)
	}
	return r.err
}

// lead waits for the other members of a round, and runs it.
func (g *Group) lead(ctx context.Context, r *round) {
	defer close(r.done)
	time.Sleep(gathering)
	g.mu.Lock()
	g.round = nil
	g.mu.Unlock()
	r.err = g.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		for _, work := range r.work {
			if err := work(tx); err != nil {
				r.spoiled = true
				return err
			}
		}
		return nil
	})
}
