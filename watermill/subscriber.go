package watermill

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"outlog/consumer"
)

var (
	// ErrClosed is returned by Subscribe after Close.
	ErrClosed = errors.New("subscriber is closed")

	errNacked          = errors.New("the message was nacked")
	errClosedBeforeAck = errors.New("the subscriber was closed before it acknowledged the message")
)

// consumerRegistry holds the consumers that currently have subscriptions.
type consumerRegistry struct {
	mu     sync.Mutex
	byName map[string]*groupConsumer
}

// groupConsumer is the outlog consumer for one group and topic. It passes each event to one of the
// group's subscriptions.
type groupConsumer struct {
	name          string
	deliveries    chan delivery
	subscriptions int
	stopped       chan struct{} // closed when the last subscription ends
}

// delivery is an event on its way to a subscription.
type delivery struct {
	event  consumer.Event[[]byte]
	result chan error // buffered, so sending the result never blocks
}

// handle is the consumer's handler. It waits until a subscription takes the event, and returns that
// subscription's result. If the consumer stops first, the event is delivered again later.
func (c *groupConsumer) handle(ctx context.Context, e consumer.Event[[]byte]) error {
	pending := delivery{e, make(chan error, 1)}
	select {
	case c.deliveries <- pending:
		return <-pending.result
	case <-c.stopped:
	case <-ctx.Done():
	}
	return consumer.Later(errClosedBeforeAck, 0)
}

// acquireConsumer adds a subscription to the consumer for a group and topic. The first subscription
// starts the consumer.
func (b *Bus) acquireConsumer(group, topic string) (*groupConsumer, error) {
	b.consumers.mu.Lock()
	defer b.consumers.mu.Unlock()

	name := consumerName(group, topic)
	shared := b.consumers.byName[name]
	if shared == nil {
		shared = &groupConsumer{
			name:       name,
			deliveries: make(chan delivery),
			stopped:    make(chan struct{}),
		}

		opts := b.opts.Consumer
		opts.Name = name
		opts.Routes = []consumer.Route{consumer.Do(topic, shared.handle)}
		opts.HandlerTimeout = 24 * time.Hour // Timeouts are left to Watermill's middleware.
		if err := b.node.Handle(opts); err != nil {
			return nil, err
		}

		if b.consumers.byName == nil {
			b.consumers.byName = map[string]*groupConsumer{}
		}
		b.consumers.byName[name] = shared
	}

	shared.subscriptions++
	return shared, nil
}

// releaseConsumer removes a subscription, and stops the consumer if that was the last one. The
// consumer's cursor is kept.
func (b *Bus) releaseConsumer(shared *groupConsumer) error {
	b.consumers.mu.Lock()
	defer b.consumers.mu.Unlock()

	shared.subscriptions--
	if shared.subscriptions > 0 {
		return nil
	}

	close(shared.stopped)
	delete(b.consumers.byName, shared.name)
	return b.node.StopConsumer(context.Background(), shared.name)
}

// consumerName returns "group/topic". If that is too long for a consumer's name, its end is
// replaced with a checksum of the whole name.
func consumerName(group, topic string) string {
	const (
		maxLength    = 64
		prefixLength = maxLength - len("~12345678")
	)

	name := []rune(group + "/" + topic)
	if len(name) <= maxLength {
		return string(name)
	}
	return fmt.Sprintf("%s~%08x", string(name[:prefixLength]), crc32.ChecksumIEEE([]byte(string(name))))
}

// Subscriber returns a subscriber that belongs to the given group. Each group gets all
// messages of a topic, and the subscribers of a group share them. A new group starts with
// the oldest message by default. Up to Options.Consumer.Concurrency messages are delivered
// at once, but those with the same key are delivered in order.
func (b *Bus) Subscriber(group string) message.Subscriber {
	ctx, cancel := context.WithCancel(context.Background())
	return &subscriber{bus: b, group: group, lifetime: ctx, cancel: cancel}
}

type subscriber struct {
	bus      *Bus
	group    string
	lifetime context.Context // Close cancels it.
	cancel   context.CancelFunc

	mu            sync.Mutex // It keeps Subscribe and Close from overlapping.
	subscriptions sync.WaitGroup
}

// Subscribe returns the messages of a topic. The channel is closed when ctx ends or Close is
// called. Messages that are not acknowledged by then are delivered again.
func (s *subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.lifetime.Err() != nil {
		return nil, ErrClosed
	}

	shared, err := s.bus.acquireConsumer(s.group, topic)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.lifetime, cancel)
	out := make(chan *message.Message)
	s.subscriptions.Go(func() {
		defer stop()
		defer cancel()
		shared.runSubscription(ctx, out)
		close(out)
		_ = s.bus.releaseConsumer(shared) // This fails only if the node has already stopped the consumer.
	})
	return out, nil
}

// Close ends all subscriptions.
func (s *subscriber) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cancel()
	s.subscriptions.Wait()
	return nil
}

// runSubscription sends the consumer's events to out as messages, until ctx ends. It does not wait
// for a message's ack before it sends the next.
func (c *groupConsumer) runSubscription(ctx context.Context, out chan<- *message.Message) {
	var ackWaiters sync.WaitGroup
	defer ackWaiters.Wait()

	for {
		select {
		case <-ctx.Done():
			return
		case pending := <-c.deliveries:
			ctx, cancel := context.WithCancel(ctx)
			msg := toMessage(ctx, pending.event)
			select {
			case out <- msg:
				ackWaiters.Go(func() {
					defer cancel()
					pending.result <- waitForAck(ctx, msg)
				})
			case <-ctx.Done():
				cancel()
				pending.result <- consumer.Later(errClosedBeforeAck, 0)
			}
		}
	}
}

// waitForAck waits for the ack or nack of a message, and returns the result for the handler.
func waitForAck(ctx context.Context, msg *message.Message) error {
	select {
	case <-msg.Acked():
		return nil
	case <-msg.Nacked():
		return errNacked
	case <-ctx.Done():
	}

	// The ack may have arrived at the same time as the cancellation.
	select {
	case <-msg.Acked():
		return nil
	default:
		return consumer.Later(errClosedBeforeAck, 0)
	}
}
