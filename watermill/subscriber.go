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

	errNacked  = errors.New("the message was nacked")
	errNotDone = errors.New("the subscriber was closed before it acknowledged the message")
)

// consumerRegistry holds the consumers that currently have subscriptions.
type feeds struct {
	mu     sync.Mutex
	byName map[string]*feed
}

// groupConsumer is the outlog consumer for one group and topic. It passes each event to one of the
// group's subscriptions.
type feed struct {
	name          string
	events        chan delivery
	subscriptions int
	over          chan struct{} // It is closed when the last subscription ends.
}

// delivery is an event on its way to a subscription.
type delivery struct {
	event consumer.Event[[]byte]
	done  chan error // It is buffered, so sending the result never blocks.
}

// handle is the consumer's handler. It waits until a subscription takes the event, and returns that
// subscription's result. If the consumer stops first, the event is delivered again later.
func (f *feed) handle(ctx context.Context, e consumer.Event[[]byte]) error {
	d := delivery{e, make(chan error, 1)}
	select {
	case f.events <- d:
		return <-d.done
	case <-f.over:
	case <-ctx.Done():
	}
	return consumer.Later(errNotDone, 0)
}

// acquireConsumer adds a subscription to the consumer for a group and topic. The first subscription
// starts the consumer.
func (b *Bus) join(group, topic string) (*feed, error) {
	b.feeds.mu.Lock()
	defer b.feeds.mu.Unlock()

	name := consumerName(group, topic)
	f := b.feeds.byName[name]
	if f == nil {
		f = &feed{
			name:   name,
			events: make(chan delivery),
			over:   make(chan struct{}),
		}

		o := b.opts.Consumer
		o.Name = name
		o.Routes = []consumer.Route{consumer.Do(topic, f.handle)}
		o.HandlerTimeout = 24 * time.Hour // Timeouts are left to Watermill's middleware.
		if err := b.node.Handle(o); err != nil {
			return nil, err
		}

		if b.feeds.byName == nil {
			b.feeds.byName = map[string]*feed{}
		}
		b.feeds.byName[name] = f
	}

	f.subscriptions++
	return f, nil
}

// releaseConsumer removes a subscription, and stops the consumer if that was the last one. The
// consumer's cursor is kept.
func (b *Bus) leave(f *feed) error {
	b.feeds.mu.Lock()
	defer b.feeds.mu.Unlock()

	f.subscriptions--
	if f.subscriptions > 0 {
		return nil
	}

	close(f.over)
	delete(b.feeds.byName, f.name)
	return b.node.StopConsumer(context.Background(), f.name)
}

// consumerName returns "group/topic". If that is too long for a consumer's name, its end is replaced
// with a checksum of the whole name.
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
	return &subscriber{bus: b, group: group, closed: ctx, close: cancel}
}

type subscriber struct {
	bus    *Bus
	group  string
	closed context.Context // Close cancels it.
	close  context.CancelFunc

	mu            sync.Mutex // It keeps Subscribe and Close from overlapping.
	subscriptions sync.WaitGroup
}

// Subscribe returns the messages of a topic. The channel is closed when ctx ends or Close is called.
// Messages that are not acknowledged by then are delivered again.
func (s *subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Err() != nil {
		return nil, ErrClosed
	}

	f, err := s.bus.join(s.group, topic)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(s.closed, cancel)
	out := make(chan *message.Message)
	s.subscriptions.Go(func() {
		defer stop()
		defer cancel()
		f.deliver(ctx, out)
		close(out)
		_ = s.bus.leave(f) // This fails only if the node has already stopped the consumer.
	})
	return out, nil
}

// Close ends all subscriptions.
func (s *subscriber) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.close()
	s.subscriptions.Wait()
	return nil
}

// runSubscription sends the consumer's events to out as messages, until ctx ends. It does not wait
// for a message's ack before it sends the next.
func (f *feed) deliver(ctx context.Context, out chan<- *message.Message) {
	var waiting sync.WaitGroup
	defer waiting.Wait()

	for {
		select {
		case <-ctx.Done():
			return
		case d := <-f.events:
			ctx, cancel := context.WithCancel(ctx)
			m := received(ctx, d.event)
			select {
			case out <- m:
				waiting.Go(func() {
					defer cancel()
					d.done <- outcome(ctx, m)
				})
			case <-ctx.Done():
				cancel()
				d.done <- consumer.Later(errNotDone, 0)
			}
		}
	}
}

// waitForAck waits for the ack or nack of a message, and returns the result for the handler.
func outcome(ctx context.Context, m *message.Message) error {
	select {
	case <-m.Acked():
		return nil
	case <-m.Nacked():
		return errNacked
	case <-ctx.Done():
	}

	// The ack may have arrived at the same time as the cancellation.
	select {
	case <-m.Acked():
		return nil
	default:
		return consumer.Later(errNotDone, 0)
	}
}
