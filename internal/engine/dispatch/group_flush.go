package dispatch

import (
	"context"
	"slices"
	"sync"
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

	// cursorJoinTime replaces it for the consumers that one append has woken.
	cursorJoinTime = 3 * time.Millisecond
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
	work       []txWork
	done       chan struct{} // closed when the fields below are set
	err        error
	workFailed bool // err came from one member's work, so nothing was committed.
}

// commit is like store.DB.UpdateLazy, but shares the transaction with other members that call it at about
// the same time. If the work of one member fails, each member repeats its own work alone.
func (g *Group) commit(ctx context.Context, work txWork) error {
	if g.targets.Load() < 2 {
		return g.commitAlone(ctx, work)
	}
	return g.checkpoints.commit(ctx, g.db, work, func() { time.Sleep(joinTime) })
}

func (g *Group) commitAlone(ctx context.Context, work txWork) error { return work.commit(ctx, g.db) }

// HasManyMembers reports whether sharing transactions saves enough writes to be worth a wait.
func (g *Group) HasManyMembers() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.members) > parked.FewTargets
}

// CommitCursorMove is like commit, for a consumer that only passes events of other types. A value from
// appends ends the wait for other members, so that it does not delay a new event.
func (g *Group) CommitCursorMove(ctx context.Context, work func(*store.Tx) error, appends <-chan struct{}) error {
	return g.cursorMoves.commit(ctx, g.db, txWork{run: work}, func() {
		select {
		case <-appends:
		case <-time.After(cursorJoinTime):
		}
	})
}

// txWork is the body of a transaction.
type txWork struct {
	run       func(*store.Tx) error
	isRoutine bool // See store.Engine.UpdateRoutine.
}

func (w txWork) commit(ctx context.Context, db *store.Engine) error {
	if w.isRoutine {
		return db.UpdateRoutine(ctx, w.run)
	}
	return db.UpdateLazy(ctx, w.run)
}

// txSharer gathers the work of concurrent callers into one transaction.
type txSharer struct {
	mu   sync.Mutex
	open *sharedTx // the transaction that callers can still join, or nil
}

// commit runs work in a shared transaction. Others can join while the first caller is in awaitOthers.
func (s *txSharer) commit(ctx context.Context, db *store.Engine, work txWork, awaitOthers func()) error {
	s.mu.Lock()
	shared := s.open
	isLeader := shared == nil
	if isLeader {
		shared = &sharedTx{done: make(chan struct{})}
		s.open = shared
	}
	shared.work = append(shared.work, work)
	s.mu.Unlock()

	if isLeader {
		awaitOthers()
		s.run(context.WithoutCancel(ctx), db, shared)
	}
	<-shared.done

	if shared.workFailed {
		return work.commit(ctx, db)
	}
	return shared.err
}

// run closes a transaction to further callers, and commits it.
func (s *txSharer) run(ctx context.Context, db *store.Engine, shared *sharedTx) {
	defer close(shared.done)

	s.mu.Lock()
	s.open = nil
	s.mu.Unlock()

	runAll := func(tx *store.Tx) error {
		for _, work := range shared.work {
			if err := work.run(tx); err != nil {
				shared.workFailed = true
				return err
			}
		}
		return nil
	}
	isRoutine := !slices.ContainsFunc(shared.work, func(work txWork) bool { return !work.isRoutine })
	shared.err = txWork{run: runAll, isRoutine: isRoutine}.commit(ctx, db)
}
