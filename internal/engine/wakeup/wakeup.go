// Package wakeup carries the messages with which a stream tells consumers to read the log.
package wakeup

import (
	"context"
	"slices"
	"sync"

	"outlog/outbox"
)

// MaxDeliveries limits both the size of one fetch and the number of unacknowledged deliveries at which a consumer
// stops accepting more.
const MaxDeliveries = 1024

// Delivery is one message that a Source has read from the stream.
type Delivery struct {
	// LogID is the id of the source log, as stated in the message. It is "" if the
	// message was not published by an outlog relay.
	LogID string
	// Seq is the message's stream sequence.
	Seq uint64
	// Record identifies the event. Only Record.Position and Record.EventID are needed,
	// because the consumer reads the rest from the log.
	Record outbox.Record
	// Ack acknowledges this delivery and all earlier ones from the same Source. It does
	// not wait for the broker.
	Ack func() error
}

// Source notifies a consumer when the stream has new events. It does not have to store a
// position, because the consumer keeps its cursor in the database.
type Source interface {
	// Fetch blocks until deliveries are available, and returns up to max of them in stream
	// order. It may return none, to show that the broker is responding. It returns ctx's
	// error when ctx ends. Any other error means that the broker is down, and the caller
	// backs off and calls again.
	Fetch(ctx context.Context, max int) ([]Delivery, error)
}

// Shared lets several consumers of a log use one Source. Each message is then fetched
// only once, which saves processor time.
//
// A delivery is acknowledged as soon as all consumers have been notified, so a slow or
// paused consumer does not block the others.
type Shared struct {
	source    Source
	fetchLock chan struct{} // It has capacity 1. The consumer that fetches for all holds it.

	mu       sync.Mutex
	branches []*sharedSource
}

// Share wraps source so that several consumers can use it. Call Shared.Source once for
// each of them.
func Share(source Source) *Shared {
	return &Shared{source: source, fetchLock: make(chan struct{}, 1)}
}

// Source returns a source for one more consumer. It gets the deliveries that are fetched
// from now on.
func (s *Shared) Source() Source {
	b := &sharedSource{shared: s, buffered: make(chan []Delivery, 1)}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.branches = append(s.branches, b)
	return b
}

// Leave unregisters a source that Shared.Source returned. No more deliveries are buffered
// for that source.
func (s *Shared) Leave(source Source) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.branches = slices.DeleteFunc(s.branches, func(b *sharedSource) bool { return Source(b) == source })
}

// sharedSource is the source of one consumer.
type sharedSource struct {
	shared   *Shared
	buffered chan []Delivery // It has capacity 1, and holds what the consumer has not fetched yet.
}

// buffer keeps deliveries until the consumer fetches them. If too many have collected, it drops the old
// ones. That is safe, because any later delivery makes the consumer read the log up to its end.
func (b *sharedSource) buffer(deliveries []Delivery) {
	deliveries = slices.Clip(deliveries) // All consumers get this slice, so an append must copy it.
	select {
	case before := <-b.buffered:
		if len(before) < MaxDeliveries {
			deliveries = append(before, deliveries...)
		}
	default:
	}
	b.buffered <- deliveries
}

// Fetch implements Source. If no other consumer is fetching, this call fetches for all.
func (b *sharedSource) Fetch(ctx context.Context, max int) ([]Delivery, error) {
	for {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case deliveries := <-b.buffered:
			return deliveries, nil
		case b.shared.fetchLock <- struct{}{}:
			var err error
			if len(b.buffered) == 0 { // The previous holder of the lock may have just filled the buffer.
				err = b.shared.fetch(ctx, max)
			}
			<-b.shared.fetchLock
			if err != nil {
				return nil, err
			}
		}
	}
}

// fetch passes the source's next deliveries to all consumers. It passes on an empty result too, which
// shows them that the broker is responding.
func (s *Shared) fetch(ctx context.Context, max int) error {
	deliveries, err := s.source.Fetch(ctx, max)
	if err != nil {
		return err
	}

	// Shared acknowledges the deliveries itself, so the consumers get an Ack that does nothing.
	ackLast := func() error { return nil }
	if len(deliveries) > 0 {
		ackLast = deliveries[len(deliveries)-1].Ack
	}
	for i := range deliveries {
		deliveries[i].Ack = func() error { return nil }
	}

	s.mu.Lock()
	for _, branch := range s.branches {
		branch.buffer(deliveries)
	}
	s.mu.Unlock()

	_ = ackLast() // A redelivery is harmless.
	return nil
}
