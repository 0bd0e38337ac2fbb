package store

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"
)

// idSource generates ULIDs that strictly increase within the process, even if the clock steps back
// or a millisecond's entropy runs out. Events are never ordered by id. Increasing ids only keep the
// indexes on them compact.
type idSource struct {
	now func() time.Time

	mu      sync.Mutex
	last    ulid.ULID
	entropy *ulid.MonotonicEntropy
}

func newIDSource(now func() time.Time) *idSource {
	// ulid.Monotonic buffers rand.Reader, because each id needs only a few bytes.
	return &idSource{now: now, entropy: ulid.Monotonic(rand.Reader, 0)}
}

func (s *idSource) next() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	ms := max(ulid.Timestamp(s.now()), s.last.Time())
	id, err := ulid.New(ms, s.entropy)
	if err != nil { // The entropy of this millisecond is used up.
		id, _ = ulid.New(ms+1, s.entropy)
	}
	s.last = id
	return id.String()
}
