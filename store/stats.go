package store

import (
	"maps"
	"sync/atomic"
	"time"

	"outlog/internal/observe"
)

// Stats is what the writer has done since Open, for metrics.
type Stats struct {
	Waiting int   // callers of Update that wait for their turn now
	Failed  int64 // transactions that could not be begun or committed
	// Commits are the successful COMMITs, in seconds, with their fsync, and
	// Groups how many callers each was for.
	Commits, Groups observe.Snapshot
	// Holds are the callbacks, in seconds: for so long all other writers wait.
	Holds observe.Snapshot
	// Slow counts the callbacks over 50 ms by name; see Holder.
	Slow map[string]int64
}

// counts gathers Stats.
type counts struct {
	failed                 atomic.Int64
	commits, groups, holds *observe.Histogram
	slow                   map[string]int64 // under the writer's mu; the names are those of functions in the program, so they are few
}

func newCounts() counts {
	return counts{commits: observe.Durations(), groups: observe.Sizes(), holds: observe.Durations(), slow: map[string]int64{}}
}

// countHold counts a callback that has ended, and names it if it held the writer for too long.
func (w *writer) countHold(tx *Tx) {
	held := time.Since(tx.since)
	w.counts.holds.Observe(int64(held))
	if held > slowHold {
		name := callbackName(tx.fn)
		w.mu.Lock()
		w.counts.slow[name]++
		w.mu.Unlock()
		w.db.opts.Logger.Warn("slow Update callback held up all writers", "callback", name, "held", held)
	}
}

// Stats returns what the writer has done since Open.
func (db *DB) Stats() Stats {
	w, c := db.writer, &db.writer.counts
	s := Stats{Failed: c.failed.Load(), Commits: c.commits.Snapshot(), Groups: c.groups.Snapshot(), Holds: c.holds.Snapshot()}
	w.mu.Lock()
	defer w.mu.Unlock()
	s.Waiting, s.Slow = len(w.queue), maps.Clone(c.slow)
	return s
}

// waiting is how many callers wait for the baton.
func (w *writer) waiting() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.queue)
}
