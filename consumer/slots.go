package consumer

import (
	"sync"
	"time"
)

// How many external effects may start. An effect is pending from the commit of its running row
// until its result is stored. Pending effects are in one of three lanes, and the workers take
// from the lanes in turn, so no lane starves another.

// lane says where a pending effect came from.
type lane int

const (
	fromLog    lane = iota // the cursor has just passed it
	fromParked             // it was due: at most half of the pending effects
	fromLine               // the result of its predecessor released it: at most a quarter
	lanes
)

const (
	// waitingPerSlot bounds the rows in state running that only wait for a slot:
	// enough to keep the slots busy, few enough to be called again after a crash.
	waitingPerSlot = 8
	// maxWaitingBytes bounds the payloads of the effects whose handlers have not been called.
	maxWaitingBytes = 16 << 20
)

// queues reports whether more effects are started than can be called at once. With Room or Rate
// they are not, because both are asked when an effect starts.
func (x *effects) queues() bool { return x.c.opts.Room == nil && x.c.opts.Rate == 0 }

// count returns how many effects are pending.
func (x *effects) count() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.pending)
}

// uncalled returns how many effects were started whose handlers have not been called yet.
func (x *effects) uncalled() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.waiting
}

// room returns how many more effects may start, and how many of those may be parked events.
// Both are 0 until there is room for a batch of a useful size.
func (x *effects) room() (all, parked int) {
	x.mu.Lock()
	pending, waiting, bytes, retries := len(x.pending), x.waiting, x.waitingBytes, x.inLane[fromParked]
	x.mu.Unlock()
	o := &x.c.opts
	switch {
	case bytes >= maxWaitingBytes:
		return 0, 0
	case x.queues() && !x.c.pause.on():
		most, least := waitingPerSlot*o.Concurrency, 1
		if !x.c.routes.hasApply { // all workers are busy until then, and small batches cost more per effect
			least = most / 4
		}
		if all = most - pending; all < least {
			return 0, 0
		}
		if parked = min(all, most/2-retries); parked < least {
			return all, 0
		}
		return all, parked
	}
	all = min(o.Concurrency-pending, x.rate.room())
	if o.Room != nil && all > 0 {
		all = min(all, o.Room()-waiting)
	}
	return max(all, 0), max(all, 0)
}

// lineRoom returns how many events the results of some effects may start directly, and how many
// bytes their payloads may have. Other released events wait for their turn as parked ones.
func (x *effects) lineRoom(ending []*effect) (events, bytes int) {
	if !x.queues() || x.stop.Err() != nil || x.idling.Load() || x.c.pause.on() {
		return 0, 0
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	events = waitingPerSlot*x.c.opts.Concurrency/4 - x.inLane[fromLine]
	for _, e := range ending {
		if e.lane == fromLine {
			events++
		}
	}
	return events, maxWaitingBytes - x.waitingBytes
}

// hasRoom reports whether another effect may start.
func (x *effects) hasRoom() bool {
	all, _ := x.room()
	return all > 0
}

// hasParkedRoom reports whether the effect of a parked event may start.
func (x *effects) hasParkedRoom() bool {
	_, parked := x.room()
	return parked > 0
}

// limiter spaces calls evenly. It is safe for concurrent use.
type limiter struct {
	interval time.Duration // between two calls; 0: there is no limit

	mu   sync.Mutex
	next time.Time // when the next call may begin
}

// rateSlack is how much lost time a limiter makes up for. Timers fire late, and a high rate
// needs several calls per transaction.
const rateSlack = 20 * time.Millisecond

// due returns when the next call may begin. The caller holds l.mu.
func (l *limiter) due(now time.Time) time.Time {
	if earliest := now.Add(-rateSlack); l.next.Before(earliest) {
		return earliest
	}
	return l.next
}

// room returns how many calls may begin now.
func (l *limiter) room() int {
	if l.interval == 0 {
		return maxConcurrency
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if late := now.Sub(l.due(now)); late >= 0 {
		return 1 + int(late/l.interval)
	}
	return 0
}

// take counts a call.
func (l *limiter) take() {
	if l.interval > 0 {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.next = l.due(time.Now()).Add(l.interval)
	}
}

// giveBack undoes take for a call that has sent nothing.
func (l *limiter) giveBack() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next = l.next.Add(-l.interval)
}

// left returns how long the next call has to wait, or a value that is not positive.
func (l *limiter) left() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return time.Until(l.next)
}
