package consumer

import (
	"context"
	"slices"
	"sync"
)

// Shared is one source for several consumers of a log: a delivery costs as much processor
// time as applying an event does, so each comes once, whatever the number of consumers.
//
// A delivery is acknowledged as soon as all have been told, so no consumer waits for
// another that is slow or paused.
type Shared struct {
	source Source
	turn   chan struct{} // capacity 1: held by the branch that fetches for all

	mu       sync.Mutex
	branches []*branch
}

// Share returns source, to be shared by the callers of Source.
//
// For package node of this module.
func Share(source Source) *Shared {
	return &Shared{source: source, turn: make(chan struct{}, 1)}
}

// Source returns the source for one more consumer, which gets what is fetched
// from now on.
func (s *Shared) Source() Source {
	b := &branch{shared: s, held: make(chan []Delivery, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.branches = append(s.branches, b)
	return b
}

// Leave ends a source that Source has returned: nothing is kept for it any more.
func (s *Shared) Leave(source Source) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.branches = slices.DeleteFunc(s.branches, func(b *branch) bool { return Source(b) == source })
}

// branch is the source of one consumer.
type branch struct {
	shared *Shared
	held   chan []Delivery // capacity 1: not yet fetched by the consumer
}

// hold keeps deliveries for a consumer that does not fetch now, but not more and more of
// them: each later one leads to the same rows of the log.
func (b *branch) hold(ds []Delivery) {
	ds = slices.Clip(ds) // all branches get it, so the first append must copy
	select {
	case before := <-b.held:
		if len(before) < fetchMax {
			ds = append(before, ds...)
		}
	default:
	}
	b.held <- ds
}

// Fetch is Source's. If no other consumer is fetching, this call fetches for all.
func (b *branch) Fetch(ctx context.Context, max int) ([]Delivery, error) {
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case ds := <-b.held:
			return ds, nil
		case b.shared.turn <- struct{}{}:
			var err error
			if len(b.held) == 0 { // else it came before the turn did
				err = b.shared.fetch(ctx, max)
			}
			<-b.shared.turn
			if err != nil {
				return nil, err
			}
		}
	}
}

// fetch gives each branch what the source delivers next: perhaps nothing, which tells
// each that the source answers.
func (s *Shared) fetch(ctx context.Context, max int) error {
	ds, err := s.source.Fetch(ctx, max)
	if err != nil {
		return err
	}
	ack := func() error { return nil }
	if len(ds) > 0 {
		ack = ds[len(ds)-1].Ack
	}
	for i := range ds {
		ds[i].Ack = func() error { return nil }
	}
	s.mu.Lock()
	for _, b := range s.branches {
		b.hold(ds)
	}
	s.mu.Unlock()
	_ = ack() // what is delivered again leads to nothing new
	return nil
}
