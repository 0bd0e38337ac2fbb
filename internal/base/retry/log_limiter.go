package retry

import (
	"sync"
	"time"
)

// LogInterval is the minimum time between two warnings of one LogLimiter.
const LogInterval = 10 * time.Minute

// LogLimiter allows a warning at most once per LogInterval. The zero value is ready to use, and is
// safe for concurrent use.
type LogLimiter struct {
	mu            sync.Mutex
	nextAllowedAt time.Time
}

// Allow reports whether the warning may be logged now.
func (l *LogLimiter) Allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	now := time.Now()
	if now.Before(l.nextAllowedAt) {
		return false
	}
	l.nextAllowedAt = now.Add(LogInterval)
	return true
}
