package dispatch

import (
	"sync/atomic"
)

// memoryUse names a purpose for which dispatchers hold events. Each purpose has its own budget.
type memoryUse int

const (
	bytesFresh   memoryUse = iota // The events wait in fresh queues.
	bytesClaimed                  // They wait in parked queues.
	bytesInFlight
	memoryUses
)

type byteCounts [memoryUses]int

// MaxBytesInFlight is the budget for the events in flight, for all dispatchers of a database together.
const MaxBytesInFlight = 16 << 20

var groupBudget = byteCounts{bytesFresh: 8 << 20, bytesClaimed: 8 << 20, bytesInFlight: MaxBytesInFlight}

// memoryBudget divides groupBudget among the dispatchers of a Group. A dispatcher may take more events
// while the budget is not used up, or while it holds less than an equal share. So a dispatcher that works
// alone gets the whole budget, and one that hangs starves no other. Together they hold at most twice the
// budget, plus the last event of each.
type memoryBudget struct {
	users atomic.Int64
	held  [memoryUses]atomic.Int64
}

func (b *memoryBudget) addUser() { b.users.Add(1) }

func (b *memoryBudget) removeUser() { b.users.Add(-1) }

// account records a change in the bytes that one dispatcher holds, and returns its new limits. A
// dispatcher may always hold an equal share of the budget. Beyond that it may grow into the free
// bytes, but only by one share at a time, because all dispatchers are offered the same free bytes.
func (b *memoryBudget) account(heldBefore, heldNow byteCounts) (limits byteCounts) {
	dispatchers := int(max(b.users.Load(), 1))
	for category, total := range groupBudget {
		heldByAll := b.held[category].Add(int64(heldNow[category] - heldBefore[category]))
		free := total - int(heldByAll)
		share := max(total/dispatchers, 1)
		limits[category] = max(share, heldNow[category]+min(free, share))
	}
	return limits
}

// accountMemory tells the shared budget how many bytes of events the scheduler holds, and gets new
// memory limits from it. The caller must pass the result to the next call as lastReported.
func (s *scheduler) accountMemory(budget *memoryBudget, lastReported byteCounts) (held byteCounts) {
	held = s.queues.bytes
	if s.settings.MaxBytes == 0 {
		held[bytesInFlight] = 0 // Without MaxBytes, the events in flight are exempt from the budget.
	}
	s.memoryLimits = budget.account(lastReported, held)
	return held
}

// spareBytes returns how many more bytes of waiting events the scheduler may take. It may be negative.
func (s *scheduler) spareBytes(use memoryUse) int { return s.memoryLimits[use] - s.queues.bytes[use] }
