package dispatch

import (
	"slices"
	"time"

	"outlog/outbox"
)

// This file is the part of a window that tells its driver what to do: read, store, claim or wait.

// The time between checkpoints, unless one is urgent.
const (
	checkpointEvery = 100 * time.Millisecond
	checkpointIdle  = 20 * time.Millisecond // when no event is left to send
)

const (
	// claimAhead is how many lines per slot may be claimed before their turn, so that the slots stay busy.
	claimAhead = 4
	// claimFollowing is how many of an aggregate's rows are claimed at a time, and probeFollowing the same for a probe.
	claimFollowing, probeFollowing = 256, 16
)

// claimPlan says which rows a checkpoint marks as running.
type claimPlan struct {
	maxAggregates int      // at most so many
	preferredIDs  []string // ids of events to take before the others that are due
	frontFirst    bool     // first has the oldest event that has no row
	isProbe       bool
	byTenant      bool // the rows that are due are taken in turns
	turns         []turn
	events        int  // at most so many of each line
	bytes         int  // and of all payloads
	suspects      bool // a suspect may be taken if nothing else is due
	oneCall       bool // the lines are for one batch, so events bounds their sum
}

// eventLimit returns how many events may be claimed of the line that begins with e, after the lines so far.
func (c *claimPlan) eventLimit(lines [][]Event, e *Event) int {
	n := c.events
	if e.Attempts > 0 { // it will probably fail again
		n = 1
	}
	if !c.oneCall || len(lines) == 0 {
		return n
	}
	if first := &lines[0][0]; first.Attempts+e.Attempts > 0 || !first.mayShareBatch(e) {
		return 0
	}
	for _, l := range lines {
		n -= len(l)
	}
	return n
}

// pacesBatches reports whether the rate or the pace spaces the calls, and each can have many lines.
func (w *scheduler) pacesBatches() bool {
	spaced := w.Rate.PerSecond > 0 || w.pace.limit.spaces() || w.pace.IsTripped()
	return spaced && w.callSize() > 1 && w.Capacity == nil
}

// untilProbe returns how long the next probe has to wait.
func (w *scheduler) untilProbe(now time.Time) time.Duration {
	return w.pace.wait(now, w.ready[freshLines].Len() > 0)
}

// claimed returns how many stored lines are ready, and may take a free slot.
func (w *scheduler) claimed() int {
	return w.ready[storedLines].Len() + w.ready[retryLines].Len() - w.stuck()
}

// nextFresh returns the fresh line that goes next, or nil.
func (w *scheduler) nextFresh(now Now) *aggregateQueue {
	return w.front(now.Monotonic, &w.ready[freshLines], nil)
}

func (w *scheduler) rowsDue(now Now) bool {
	at := w.nextDue(now)
	return !at.IsZero() && !at.After(now.Wall)
}

// claimsExactly reports whether rows are claimed only for free slots. A row that says running for long could not be discarded.
func (w *scheduler) claimsExactly() bool {
	return w.Capacity != nil || w.Rate.PerSecond > 0 || w.pace.limit.spaces()
}

// perRound returns how many lines fill all slots once.
func (w *scheduler) perRound() int { return min(w.Concurrency*w.batch, enoughLines) }

// linesToClaim returns how many lines a checkpoint may claim. room is what Settings.Room leaves.
func (w *scheduler) linesToClaim(now Now, room int) int {
	switch n := min(w.freeSlots(now.Monotonic), room) - w.claimed(); {
	case w.halted || w.voided > 0 || w.unclaimed != nil || w.untilProbe(now.Monotonic) > 0 || w.spare(inStoredLines) <= 0:
		return 0
	case w.pace.IsTripped():
		return max(min(n, 1-w.claimed()), 0)
	case w.claimsExactly():
		return max(n, 0)
	}
	if perRound := w.perRound(); w.claimed() < perRound {
		return min(claimAhead*perRound, enoughLines+perRound) - w.claimed()
	}
	return 0
}

// waits reports whether an event waits for a claim.
func (w *scheduler) waits(now Now) bool {
	freshNeedRows := !w.sendsWithoutRows() && w.nextFresh(now) != nil
	return w.rowsDue(now) || freshNeedRows
}

// isPressed reports whether sending, or an operator, waits for a checkpoint.
func (w *scheduler) isPressed(now Now, room int) bool {
	mayClaim := w.waits(now) && w.linesToClaim(now, room) > 0
	return w.urgent || (w.halted && w.isDirty()) || w.unstored >= maxUnstored/2 || mayClaim
}

// untilCheckpoint returns the time until a checkpoint is due, and false if none is needed.
func (w *scheduler) untilCheckpoint(now Now, room int) (time.Duration, bool) {
	if w.isPressed(now, room) {
		return 0, true
	}
	if !w.isDirty() {
		return 0, false
	}
	if w.dirtyAt.IsZero() {
		w.dirtyAt = now.Monotonic
	}
	due := w.storedAt.Add(checkpointEvery)
	if len(w.lines) == 0 {
		due = w.storedAt.Add(checkpointIdle)
	}
	if len(w.touched) == 0 { // other rows may wait for those that change
		due = later(due, w.beat.next(w.dirtyAt))
	}
	return due.Sub(now.Monotonic), true
}

// planClaim decides what the next checkpoint claims. Call it before take: fresh lines that need rows
// before their calls get them now. They share the turns with the rows that are due. inLog and inRows are
// the newest untried events without and with a row, for a probe that takes a new one. Both may be nil.
func (w *scheduler) planClaim(now Now, room int, inLog, inRows *outbox.Record) claimPlan {
	c := claimPlan{maxAggregates: w.linesToClaim(now, room), isProbe: w.pace.IsTripped(), events: 1, bytes: w.spare(inStoredLines)}
	if c.byTenant = w.takesTurns(); c.byTenant && c.maxAggregates > 0 {
		c.turns = w.turnsToClaim(now)
	}
	fresh := &w.ready[freshLines]
	c.suspects = fresh.Len() == 0 && w.claimed() == 0 && (!w.more || w.safeCursor() == w.read)
	switch {
	case c.maxAggregates > 0 && w.pacesBatches():
		c.oneCall = true
		c.maxAggregates = w.batch
		c.events = w.batch
		c.bytes = min(c.bytes, batchBytes)
	case w.sendsWithoutRows():
		c.events = max(claimFollowing, w.batch)
	case !w.rowFirst && w.Capacity == nil: // the aggregate continues at once if its probe succeeds
		c.events = max(probeFollowing, w.batch)
	}
	if w.sendsWithoutRows() {
		return c
	}
	if c.isProbe && c.maxAggregates > 0 && w.pace.NextProbeIsUntried() {
		var id string
		if inLog != nil && (inRows == nil || inLog.Position > inRows.Position || len(w.troubled) > 0) {
			id = w.parkNewest(inLog)
		}
		if id == "" && inRows != nil {
			id = inRows.EventID
		}
		if id != "" {
			c.preferredIDs = []string{id}
			for len(c.preferredIDs) < c.maxAggregates && fresh.Len() > 0 {
				c.preferredIDs = append(c.preferredIDs, w.parkFresh(w.nextFresh(now)))
			}
			return c
		}
	}
	n := min(c.maxAggregates, fresh.Len())
	if n != 0 && w.rowsDue(now) {
		switch {
		case c.isProbe && (w.pace.refused || w.dueAt.Before(fresh.Front().Value.(*aggregateQueue).entries[0].CreatedAt)):
			n = 0
		case !c.isProbe && w.turn == freshLines:
			n, w.turn = min(n, c.maxAggregates/2), storedLines
		case !c.isProbe:
			n, w.turn = min(n, (c.maxAggregates+1)/2), freshLines
		}
	}
	for l := w.nextFresh(now); l != nil && len(c.preferredIDs) < n; l = w.nextFresh(now) {
		c.preferredIDs = append(c.preferredIDs, w.parkFresh(l))
		c.frontFirst = true
	}
	return c
}

// parkFresh gives a fresh line rows, and returns the id of its first event.
func (w *scheduler) parkFresh(l *aggregateQueue) string {
	id := l.entries[0].EventID
	w.serve(l.tenant)
	w.park(l)
	return id
}

// parkNewest gives rows to the line of an untried event for a probe, and returns the id of its first
// event. e is the first unfinished event of its aggregate, as far as that is stored.
func (w *scheduler) parkNewest(e *outbox.Record) string {
	switch l := w.lines[e.Aggregate()]; {
	case l != nil && l.queue == &w.ready[freshLines]:
		return w.parkFresh(l)
	case l != nil || e.Position <= w.read || e.Position == w.declined:
		return ""
	}
	w.park(w.lineOf(e.Aggregate()))
	w.changes.blocked = append(w.changes.blocked, e.Position)
	w.changes.ahead = max(w.changes.ahead, e.Position)
	return e.EventID
}

// readLimits returns how many positions and bytes of the log the window takes now.
func (w *scheduler) readLimits() (positions, bytes int) {
	positions, bytes = maxSpan-int(w.read-w.safeCursor()), w.spare(inFreshLines)
	if !w.more || w.halted || w.rewound || w.voided > 0 || positions < maxSpan/16 || bytes <= 0 || w.ready[freshLines].Len() >= max(enoughLines, 2*w.Concurrency*w.batch) {
		return 0, 0
	}
	return positions, bytes
}

// isFull reports whether the window would read more of the log if it had room.
func (w *scheduler) isFull() bool {
	positions, _ := w.readLimits()
	return positions == 0 && w.more && !w.rewound && w.safeCursor() < w.read
}

// isMonopolized reports whether a few aggregates fill the window although a slot is free.
func (w *scheduler) isMonopolized(now Now) bool {
	return !w.searched && w.ready[freshLines].Len() == 0 && w.isFull() && w.freeSlots(now.Monotonic) > 0
}

// evict gives rows to the line that holds the cursor, so that other aggregates get into the window.
func (w *scheduler) evict() {
	if w.safeCursor() < w.read && len(w.fresh) > 0 {
		w.park(w.fresh[0].line)
	}
}

// tick does what is due by time alone, and returns how long there is nothing more to do.
func (w *scheduler) tick(now Now, room int) time.Duration {
	wait := time.Duration(1 << 62)
	soon := func(d time.Duration) {
		if d > 0 {
			wait = min(wait, d)
		}
	}
	for c := range w.eachCall {
		if left := c.began.Add(slowCall).Sub(now.Monotonic); !c.slow && left > 0 {
			soon(left)
			break
		}
		if !c.slow {
			c.slow = true
			for _, l := range slices.Compact(slices.Clone(c.queues)) {
				w.park(l)
			}
		}
	}
	w.restTroubled(now.Monotonic)
	if w.dueAt.IsZero() && len(w.lines) == 0 && !w.more && !w.isDirty() {
		w.pace.RecordIdle(now.Monotonic)
	}
	soon(w.pace.limit.expire(now.Monotonic))
	if w.halted || !w.pace.limit.isProven() {
		w.pace.meter.interrupt()
	}
	soon(w.untilProbe(now.Monotonic))
	if at := w.nextDue(now); !at.IsZero() {
		soon(at.Sub(now.Wall))
	}
	if w.backlog(now) {
		soon(w.untilAllowed(now.Monotonic))
	}
	if positions, _ := w.readLimits(); positions > 0 || w.isMonopolized(now) || w.isCrowded() {
		return 0
	}
	if d, needed := w.untilCheckpoint(now, room); needed {
		wait = min(wait, max(d, 0))
	}
	return wait
}

// backlog reports whether an event could be sent if the limits allowed it.
func (w *scheduler) backlog(now Now) bool {
	return !w.halted && (w.ready[freshLines].Len()+w.claimed() > 0 || w.rowsDue(now))
}
