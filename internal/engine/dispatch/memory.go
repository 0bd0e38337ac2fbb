package dispatch

import "sync/atomic"

// The dispatchers of a group have one budget for each use of memory. A dispatcher takes more events while
// that budget is not used up, or while it holds less than an equal share. So one that works alone has the
// whole budget, one that hangs starves no other, and together they hold at most twice the budget, plus
// what each has taken last.

// The uses of memory.
const (
	inFreshLines = iota
	inStoredLines
	bytesInFlight
	uses
)

// byteCounts has a number of bytes for each use.
type byteCounts [uses]int

// MaxBytesInFlight is the budget for the payloads in flight.
const MaxBytesInFlight = 16 << 20

// groupBudget is what a group may hold.
var groupBudget = byteCounts{inFreshLines: 8 << 20, inStoredLines: 8 << 20, bytesInFlight: MaxBytesInFlight}

// memoryBudget counts what the dispatchers of a group hold.
type memoryBudget struct {
	users atomic.Int64
	held  [uses]atomic.Int64
}

// account notes that a dispatcher holds now instead of before, and returns up to how much it may hold.
// That is at most one share more, because all dispatchers may be offered the same free bytes at once.
func (b *memoryBudget) account(before, now byteCounts) (allowed byteCounts) {
	users := int(max(b.users.Load(), 1))
	for use, whole := range groupBudget {
		free := whole - int(b.held[use].Add(int64(now[use]-before[use])))
		share := max(whole/users, 1)
		allowed[use] = max(share, now[use]+min(free, share))
	}
	return allowed
}

// spare returns how many more bytes the window may take for a use. It may be negative.
func (w *scheduler) spare(use int) int { return w.allowed[use] - w.held()[use] }

// held returns the bytes that count towards the budget.
func (w *scheduler) held() byteCounts {
	held := w.bytes
	if w.MaxBytes == 0 {
		held[bytesInFlight] = 0
	}
	return held
}

// account tells the group what the window holds, and the window what it may hold. The caller holds d.mu.
func (d *Dispatcher) account() {
	held := d.w.held()
	d.w.allowed = d.group.memory.account(d.accounted, held)
	d.accounted = held
}

// share returns a payload that other targets may hold too. A handler keeps its own, because it might change it.
func (d *Dispatcher) share(payload []byte) []byte {
	if !d.o.IsTarget {
		return payload
	}
	return Intern(payload)
}
