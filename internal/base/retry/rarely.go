package retry

import (
	"sync"
	"time"
)

// LogInterval is how long a warning that Rarely limits is not repeated.
const LogInterval = 10 * time.Minute

// Rarely limits a warning to one in each Quiet. The zero value is ready, and safe for concurrent
// use.
type Rarely struct {
	mu            sync.Mutex
	nextAllowedAt time.Time
}

// Allow reports whether the warning may be logged now.
func (l *Rarely) Allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Before(l.nextAllowedAt) {
		return false
	}
	l.nextAllowedAt = now.Add(LogInterval)
	return true
}
