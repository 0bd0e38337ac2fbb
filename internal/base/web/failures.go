package web

import (
	"log/slog"
	"net/http"
	"sync"
	"time"
)

// A wrong token is answered after 50 ms, doubling with each further one up to 1 s. The right
// token is never delayed: behind a proxy all clients share an address, so one worker with an
// outdated token would slow down the others.
const (
	failureDelayMin = 50 * time.Millisecond
	failureDelayMax = time.Second
	failuresForget  = time.Minute      // without a failure, the delay starts over
	failuresLogged  = 10 * time.Second // between two log lines
)

// failures slows down and logs requests with a wrong token. It is safe for concurrent use.
type failures struct {
	log *slog.Logger

	mu           sync.Mutex
	delay        time.Duration
	last, logged time.Time
	unlogged     int
}

// slow counts a failed login, and blocks for its delay or until the request ends.
func (f *failures) slow(r *http.Request) {
	f.mu.Lock()
	now := time.Now()
	if now.Sub(f.last) > failuresForget {
		f.delay = 0
	}
	f.last, f.delay = now, min(max(2*f.delay, failureDelayMin), failureDelayMax)
	delay := f.delay
	f.unlogged++
	if now.Sub(f.logged) >= failuresLogged {
		f.log.Warn("login failed: wrong token", "from", r.RemoteAddr, "failures", f.unlogged)
		f.logged, f.unlogged = now, 0
	}
	f.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-r.Context().Done():
	}
}
