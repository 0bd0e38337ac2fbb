package store

import (
	"sync"
)

// notifier wakes subscribers after a commit. A wake-up is only a hint, so subscribers also poll.
type signal struct {
	mu   sync.Mutex
	subs map[chan struct{}]struct{}
}

func newSignal() *signal { return &signal{subs: map[chan struct{}]struct{}{}} }

// notify wakes every subscriber without blocking. A subscriber has at most one pending wake-up.
func (s *signal) fire() {
	s.mu.Lock()
	defer s.mu.Unlock()

	for c := range s.subs {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

// Subscribe returns a channel that receives a value after a commit has appended events,
// and a function that ends the subscription. Several commits may result in a single value.
func (db *DB) Subscribe() (<-chan struct{}, func()) { return db.signal.subscribe() }

// SubscribeAll is like Subscribe, but signals every commit, even one that appended no
// event.
//
// For packages consumer, internal/source/intake and node of this module.
func (db *DB) SubscribeAll() (<-chan struct{}, func()) { return db.commits.subscribe() }

func (s *signal) subscribe() (<-chan struct{}, func()) {
	c := make(chan struct{}, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subs[c] = struct{}{}

	return c, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.subs, c)
	}
}
