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

// feeds are the consumers with subscriptions, by their names.
type feeds struct {
	mu     sync.Mutex
	byName map[string]*feed
}

// feed hands the events of one topic to the subscriptions of one group.
type feed struct {
	name          string
	events        chan delivery
	subscriptions int
	over          chan struct{} // closed with the last subscription
}

// delivery is an event for one subscription, and where its outcome goes.
type delivery struct {
	event consumer.Event[[]byte]
	done  chan error // has room for it
}

// handle waits for a subscription that takes the event, and then for its outcome.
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

// join returns the feed of a group and topic, whose consumer runs from now on.
func (b *Bus) join(group, topic string) (*feed, error) {
	b.feeds.mu.Lock()
	defer b.feeds.mu.Unlock()
	name := consumerName(group, topic)
	f := b.feeds.byName[name]
	if f == nil {
		f = &feed{name: name, events: make(chan delivery), over: make(chan struct{})}
		o := b.opts.Consumer
		o.Name, o.Routes = name, []consumer.Route{consumer.Do(topic, f.handle)}
		o.HandlerTimeout = 24 * time.Hour // Watermill has middleware for that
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

// leave ends the consumer with its last subscription. Its place in the log is kept.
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

// consumerName is "group/topic", cut to what a name may have if it is longer.
func consumerName(group, topic string) string {
	name := []rune(group + "/" + topic)
	if len(name) <= 64 {
		return string(name)
	}
	return fmt.Sprintf("%s~%08x", string(name[:55]), crc32.ChecksumIEEE([]byte(string(name))))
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
	closed context.Context
	close  context.CancelFunc

	mu            sync.Mutex // orders Subscribe before or after Close
	subscriptions sync.WaitGroup
}

// Subscribe returns the messages of a topic. The channel is closed when ctx ends or with
// Close; messages without an ack by then come again.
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
		_ = s.bus.leave(f) // fails only if the node has ended the consumer before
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

// deliver passes events on as messages until ctx ends.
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

// outcome waits for the ack or nack of a message.
func outcome(ctx context.Context, m *message.Message) error {
	select {
	case <-m.Acked():
		return nil
	case <-m.Nacked():
		return errNacked
	case <-ctx.Done():
	}
	select {
	case <-m.Acked(): // both at once
		return nil
	default:
		return consumer.Later(errNotDone, 0)
	}
}
