package store

import (
	"maps"
	"sync/atomic"
	"time"

	"outlog/internal/base/observe"
	"outlog/internal/base/retry"
)

// Stats contains metrics about the database's write transactions since Open.
type Stats struct {
	// Waiting is the number of Update calls that are waiting for their turn, behind other
	// calls or behind other connections to the file.
	Waiting int
	// Failed counts the transactions that could not be begun or committed.
	Failed int64
	// Commits and Groups are histograms with one value for each successful commit:
	//   - Commits records its duration in seconds, including the fsync.
	//   - Groups records how many Update calls shared it.
	Commits, Groups observe.Snapshot
	// Holds is a histogram of the duration of Update callbacks, in seconds. All other
	// writers wait while a callback runs.
	Holds observe.Snapshot
	// Slow counts the Update callbacks that took longer than 50 ms. The key is the
	// callback's name, as DB.Holder reports it.
	Slow map[string]int64
}

// writerMetrics collects the values of Stats.
type counts struct {
	failed                 atomic.Int64
	commits, groups, holds *observe.Histogram

	// The keys of both maps are the names of callback functions, so the maps stay small.
	slow   map[string]int64         // writer.mu guards it.
	warned map[string]*retry.Rarely // Only the leader uses it.
}

func newCounts() counts {
	return counts{
		commits: observe.Durations(),
		groups:  observe.Sizes(),
		holds:   observe.Durations(),
		slow:    map[string]int64{},
		warned:  map[string]*retry.Rarely{},
	}
}

// recordCallbackDuration adds a finished callback to the metrics, and warns if it has blocked other
// writers for too long. Each warning is repeated at most every 10 minutes.
func (w *writer) countHold(tx *Tx) {
	took := time.Since(tx.since)
	w.counts.holds.Observe(int64(took))
	if took <= slowHold {
		return
	}

	name := callbackName(tx.fn)
	w.mu.Lock()
	w.counts.slow[name]++
	times := w.counts.slow[name]
	w.mu.Unlock()

	// outlog's own callbacks are only slow when the machine is, so they share one warning with a
	// higher threshold. An application's callback is named, because its author can shorten it.
	if isOwnCallback(tx.fn) {
		if took > overloadedHold && w.counts.warningDue("") {
			w.db.opts.Logger.Warn("database writes are slow; check the load of this machine's processors and disk",
				"took", took.Round(time.Millisecond))
		}
		return
	}
	if w.counts.warningDue(name) {
		w.db.opts.Logger.Warn("slow Update callback blocked all writers",
			"callback", name, "held", took, "times", times)
	}
}

// allowWarning reports whether a warning about the named callback may be logged now. Only the
// leader may call it.
func (c *counts) warningDue(name string) bool {
	if c.warned[name] == nil {
		c.warned[name] = new(retry.Rarely)
	}
	return c.warned[name].Allow()
}

// Stats returns metrics about the database's write transactions since Open.
func (db *DB) Stats() Stats {
	w, c := db.writer, &db.writer.counts
	s := Stats{
		Failed:  c.failed.Load(),
		Commits: c.commits.Snapshot(),
		Groups:  c.groups.Snapshot(),
		Holds:   c.holds.Snapshot(),
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	s.Waiting = len(w.queue)
	s.Slow = maps.Clone(c.slow)
	if w.opening.Load() { // The leader has left the queue, but still waits for the write lock.
		s.Waiting++
	}
	return s
}
