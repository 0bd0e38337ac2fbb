package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"outlog/broker"
	"outlog/consumer"
)

// member is one of the node's consumers.
type member struct {
	*consumer.Consumer
	rate   float64            // Options.Rate
	source consumer.Source    // its branch of Node.shared, nil without a stream
	cancel context.CancelFunc // ends the consumer; nil before it began
	ended  chan struct{}      // closed when the consumer has ended
}

// Handle adds a consumer. The consumer starts at once if the node is running, and
// otherwise with Run. A new consumer with consumer.Now gets every event that is appended
// after Handle has returned.
//
// Handle returns consumer.ErrInvalidOption for invalid options, ErrInvalidOption for a
// name that is already in use, and ErrClosed after Close or the end of Run.
func (n *Node) Handle(o consumer.Options) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.isClosed || n.over {
		return ErrClosed
	}
	if n.member(o.Name) != nil {
		return fmt.Errorf("%w: two consumers are named %q: one Handle for each, with all its routes", ErrInvalidOption, o.Name)
	}
	o.Logger = cmp.Or(o.Logger, n.opts.logger("consumer"))
	if o.TracerProvider == nil {
		o.TracerProvider = n.opts.TracerProvider
	}
	o.DrainTimeout = cmp.Or(o.DrainTimeout, n.opts.DrainTimeout)
	if o.Failpoint == nil {
		o.Failpoint = n.opts.Failpoint
	}
	if o.Start == consumer.Now {
		head, err := n.log.Head(context.Background())
		if err != nil {
			return fmt.Errorf("find where consumer %s starts: %w", o.Name, err)
		}
		o.Start = consumer.At(head)
	}
	m := &member{rate: o.Rate}
	if n.relay != nil { // else it follows the log without a source
		if n.source == nil {
			n.source = n.broker.Hints(n.startSeq)
			n.shared = consumer.Share(n.source)
			if n.opts.Failpoint != nil {
				n.shared = consumer.Share(&repeatingSource{Source: n.source, hook: n.opts.Failpoint})
			}
		}
		m.source = n.shared.Source()
	}
	var err error
	if m.Consumer, err = consumer.New(n.db, n.log, m.source, o); err != nil {
		n.forget(m)
		return err
	}
	n.consumers = append(n.consumers, m)
	if n.begin != nil {
		n.begin(m)
	}
	return nil
}

// StopConsumer stops one consumer cleanly, while the others keep running. Call Handle
// with the same name to resume where the consumer stopped. If ctx ends first,
// StopConsumer returns and the consumer finishes stopping in the background. The name
// cannot be reused until then.
//
// Errors: ErrNoConsumer, ctx's error.
func (n *Node) StopConsumer(ctx context.Context, name string) error {
	n.mu.Lock()
	m := n.member(name)
	if m == nil {
		n.mu.Unlock()
		return fmt.Errorf("%w: %q", ErrNoConsumer, name)
	}
	if m.cancel == nil { // it has not begun
		defer n.mu.Unlock()
		n.forget(m)
		return nil
	}
	n.mu.Unlock()
	m.cancel()
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		<-m.ended
		n.mu.Lock()
		defer n.mu.Unlock()
		n.forget(m)
	}()
	select {
	case <-gone:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop consumer %s: %w", name, context.Cause(ctx))
	}
}

// RemoveConsumer stops a consumer if it is running, and deletes its stored state. The log
// then no longer keeps events for it. Rows that its handlers wrote stay. A consumer that
// later runs under the same name starts as a new one.
//
// Errors: consumer.ErrUnknown, ctx's error.
func (n *Node) RemoveConsumer(ctx context.Context, name string) error {
	if err := n.StopConsumer(ctx, name); err != nil && !errors.Is(err, ErrNoConsumer) {
		return err
	}
	_, err := consumer.Remove(ctx, n.db, name)
	return err
}

// member returns the consumer of that name, nil if there is none. The caller holds n.mu.
func (n *Node) member(name string) *member {
	i := slices.IndexFunc(n.consumers, func(m *member) bool { return m.Name() == name })
	if i < 0 {
		return nil
	}
	return n.consumers[i]
}

// forget drops a consumer that does not run. The caller holds n.mu.
func (n *Node) forget(m *member) {
	n.consumers = slices.DeleteFunc(n.consumers, func(other *member) bool { return other == m })
	if m.source != nil {
		n.shared.Leave(m.source)
	}
}

// beginConsumers starts all consumers by begin, and each that is added later.
func (n *Node) beginConsumers(begin func(*member)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.begin = begin
	for _, m := range n.consumers {
		begin(m)
	}
}

// consumersRun reports whether every consumer has stored its registration, and so runs.
func (n *Node) consumersRun() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	starting := func(m *member) bool { return m.Status().ActiveSince.IsZero() }
	return n.begin != nil && !slices.ContainsFunc(n.consumers, starting)
}

// endConsumers lets no further consumer begin.
func (n *Node) endConsumers() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.begin, n.over = nil, true
}

// streamSource returns the source that wakes the consumers, nil without a stream or consumers.
func (n *Node) streamSource() *broker.Source {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.consumers) == 0 {
		return nil
	}
	return n.source
}

// startSeq returns the sequence at which the consumers' source begins: that of the last
// published message, which wakes them for all earlier events too.
func (n *Node) startSeq(ctx context.Context) (seq uint64, err error) {
	err = n.db.Reader().QueryRowContext(ctx, `SELECT stream_seq FROM outlog_relay WHERE name = 'main'`).Scan(&seq)
	return seq, err
}

// WaitApplied waits until a consumer has applied the event at position; see
// consumer.Consumer.WaitApplied. Errors: ErrNoConsumer, consumer.ErrParked,
// ErrNotRunning, ctx's error.
func (n *Node) WaitApplied(ctx context.Context, name string, position int64) error {
	n.mu.Lock()
	m := n.member(name)
	n.mu.Unlock()
	if m == nil {
		return fmt.Errorf("%w: %q", ErrNoConsumer, name)
	}
	return n.whileRunning(ctx, func(ctx context.Context) error { return m.WaitApplied(ctx, position) })
}
