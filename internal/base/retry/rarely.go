package retry

import (
	"sync"
	"time"
)

// Quiet is how long a warning that Rarely limits is not repeated.
const Quiet = 10 * time.Minute

// Rarely limits a warning to one in each Quiet. The zero value is ready, and safe for concurrent
// use.
type Rarely struct {
	mu   sync.Mutex
	next time.Time
}

// Allow reports whether the warning may be logged now.
func (r *Rarely) Allow() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	if now.Before(r.next) {
		return false
	}
	r.next = now.Add(Quiet)
	return true
}
