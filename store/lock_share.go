package store

import "time"

const (
	// A saturated process would hardly ever release the write lock, and other processes would starve.
	// So it pauses for fairnessPause after each lockTimePerPause for which it has held the lock.
	lockTimePerPause = 100 * time.Millisecond
	fairnessPause    = 10 * time.Millisecond

	// In strict order, a pool with one connection would commit only once for each batch of a consumer.
	// So background work that has kept the pool waiting yields for as long as it has held the lock, up
	// to maxYield. While the pool holds the lock, that time runs poolWeight times more slowly. A backlog
	// thus gets half of the time next to a quiet pool, and about a tenth next to a saturated one.
	maxYield   = 100 * time.Millisecond
	poolWeight = 10
)

// lockShare divides the time of SQLite's write lock between OpenSQL, background work and other
// processes. writeQueue.mu guards it.
type lockShare struct {
	unlockedAt time.Time
	pauseOwed  time.Duration
	yieldUntil time.Time
}

// recordUnlock adds a finished turn to the pause that is owed to other processes, unless a gap
// follows it anyway. The time for which the file was unlocked before the turn counts as a pause.
func (s *lockShare) recordUnlock(lockedAt time.Time, leavesGap bool) {
	unlockedFor := max(0, lockedAt.Sub(s.unlockedAt))
	s.pauseOwed = max(0, s.pauseOwed-unlockedFor)

	s.unlockedAt = time.Now()
	if !leavesGap {
		s.pauseOwed += s.unlockedAt.Sub(lockedAt) / (lockTimePerPause / fairnessPause)
	}
}

// takePause returns how long the next writer must leave the file to other processes.
func (s *lockShare) takePause() time.Duration {
	if s.pauseOwed-time.Since(s.unlockedAt) < fairnessPause {
		return 0
	}
	s.pauseOwed = 0
	return fairnessPause
}

// yieldToPool makes background work wait, after it has held the lock for lockTime.
func (s *lockShare) yieldToPool(lockTime time.Duration) {
	s.yieldUntil = time.Now().Add(min(lockTime, maxYield))
}

// recordPoolTurn extends the wait of background work. It adds less than the time that has passed, so
// the wait always ends, and a wait that has ended does not begin again.
func (s *lockShare) recordPoolTurn(lockTime time.Duration) {
	s.yieldUntil = s.yieldUntil.Add(lockTime - lockTime/poolWeight)
}

// yieldLeft returns how long background work must still wait. It may be negative.
func (s *lockShare) yieldLeft() time.Duration { return time.Until(s.yieldUntil) }
