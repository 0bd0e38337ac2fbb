package web

import (
	"log/slog"
	"net/http"
	"sync"
	"time"
)

// The response to a wrong token is delayed by 50 ms, doubling with each failure up to 1 s. A correct
// token is never delayed. Behind a proxy all clients share an address, so one worker with an
// outdated token would otherwise slow down the others.
const (
	failureDelayMin    = 50 * time.Millisecond
	failureDelayMax    = time.Second
	failureResetAfter  = time.Minute // The delay starts over after this time without a failure.
	failureLogInterval = 10 * time.Second
)

// loginThrottle slows down and logs requests with a wrong token. It is safe for concurrent use.
type loginThrottle struct {
	log *slog.Logger

	mu                          sync.Mutex
	delay                       time.Duration
	lastFailureAt, lastLoggedAt time.Time
	unloggedFailures            int
}

// recordFailure counts a failed login, and returns how long to delay its response.
func (t *loginThrottle) recordFailure(remoteAddr string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()

	now := time.Now()
	if now.Sub(t.lastFailureAt) > failureResetAfter {
		t.delay = 0
	}
	t.lastFailureAt = now
	t.delay = min(max(2*t.delay, failureDelayMin), failureDelayMax)

	t.unloggedFailures++
	if now.Sub(t.lastLoggedAt) >= failureLogInterval {
		t.log.Warn("login failed: wrong token", "from", remoteAddr, "failures", t.unloggedFailures)
		t.lastLoggedAt = now
		t.unloggedFailures = 0
	}
	return t.delay
}

// delayFailure records a failed login, and blocks for its delay or until the request ends.
func (t *loginThrottle) delayFailure(r *http.Request) {
	delay := t.recordFailure(r.RemoteAddr)
	select {
	case <-time.After(delay):
	case <-r.Context().Done():
	}
}
