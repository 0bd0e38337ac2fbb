package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/base/private"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// managedConsumer is a consumer, together with what the node needs to start and stop it.
type member struct {
	*consumer.Consumer
	about  private.Consumer
	rate   float64            // It is a copy of consumer.Options.Rate.
	source consumer.Source    // It is a branch of Node.sharedSource, or nil without a stream.
	cancel context.CancelFunc // It is nil until the consumer has started.
	ended  chan struct{}      // It is closed when the consumer has stopped.
}

// Handle adds a consumer. The consumer starts at once if the node is running, and
// otherwise with Run. A new consumer with consumer.Now gets every event that is appended
// after Handle has returned.
//
// Handle returns consumer.ErrInvalidOption for invalid options, ErrInvalidOption for a
// name that is already in use, and ErrClosed after Close or the end of Run. If the node is
// running, Handle also returns the error with which the consumer would refuse to start, such
// as consumer.ErrNewTypes, and the node keeps running. Otherwise Run returns that error.
func (n *Node) Handle(o consumer.Options) error {
	m, running, err := n.newMember(o)
	if err != nil {
		return err
	}

	if err := n.prepareAndAdd(m, running); err != nil {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.forget(m)
		return err
	}

	n.warnOfStars(m)
	if running {
		n.warnOfRenames(m)
	}
	return nil
}

// prepareAndAdd reads a consumer's stored state, and then adds the consumer to the node. The caller
// must not hold n.mu, because the first step may read much of the log.
func (n *Node) prepareAndAdd(m *member, running bool) (err error) {
	m.about, err = private.Prepare(context.Background(), m.Consumer, running)

	// If the database is unavailable, the consumer waits for it and repeats the checks itself.
	if err != nil && !store.IsUnavailable(err) {
		return err
	}
	return n.add(m)
}

// addConsumer adds a consumer to the node, and starts it if the node is running.
func (n *Node) add(m *member) error {
	n.mu.Lock()
	defer n.mu.Unlock()

	if err := n.checkFree(m.about.Names...); err != nil {
		return err
	}

	n.consumers = append(n.consumers, m)
	for _, name := range m.about.Names {
		n.handled[name] = true
	}
	if n.begin != nil {
		n.begin(m)
	}
	return nil
}

// checkCanAdd returns an error if the node is stopping, or if one of the consumer names is in use.
// The caller holds n.mu.
func (n *Node) checkFree(names ...string) error {
	if n.isClosed || n.over {
		return ErrClosed
	}

	for _, name := range names {
		if n.member(name) != nil {
			return fmt.Errorf("%w: two consumers are named %q, now or formerly; "+
				"use one Handle for each consumer, with all its routes", ErrInvalidOption, name)
		}
	}
	return nil
}

// newConsumer creates a consumer with the node's defaults, without adding it to the node. It also
// reports whether Run has been called.
func (n *Node) newMember(o consumer.Options) (m *member, running bool, err error) {
	n.mu.Lock()
	defer n.mu.Unlock()

	if err := n.checkFree(o.Name); err != nil {
		return nil, false, err
	}

	o.Logger = cmp.Or(o.Logger, n.opts.logger("consumer"))
	if o.TracerProvider == nil {
		o.TracerProvider = n.opts.TracerProvider
	}
	n.defaultBackoff.ApplyTo(&o.BackoffMin, &o.BackoffMax)
	o.DrainTimeout = cmp.Or(o.DrainTimeout, n.opts.DrainTimeout)
	if o.Failpoint == nil {
		o.Failpoint = n.opts.Failpoint
	}

	// Resolve "now" here, so that the consumer also gets the events appended before Run.
	if o.Start == consumer.Now {
		head, err := n.log.Head(context.Background())
		if err != nil {
			return nil, false, fmt.Errorf("find where consumer %s starts: %w", o.Name, err)
		}
		o.Start = consumer.At(head)
	}

	m = &member{rate: o.Rate}
	if n.relay != nil { // Without a stream, the consumer watches the log itself.
		m.source = n.newSourceBranch()
	}

	if m.Consumer, err = consumer.New(n.db, n.log, m.source, o); err != nil {
		n.forget(m)
		return nil, false, err
	}
	return m, n.cancel != nil, nil
}

// newSourceBranch returns a source that wakes one consumer. All consumers share a single reader of
// the stream, which the first call creates. The caller holds n.mu.
func (n *Node) newSourceBranch() consumer.Source {
	if n.source == nil {
		n.source = n.broker.Hints(n.startSeq)
		n.shared = consumer.Share(n.source)
		if n.opts.Failpoint != nil {
			n.shared = consumer.Share(&repeatingSource{Source: n.source, hook: n.opts.Failpoint})
		}
	}
	return n.shared.Source()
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
	if m.cancel == nil { // The consumer has not started yet.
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

	found, err := consumerstate.Find(ctx, private.Reader(n.db), name, "")
	if err != nil {
		return err
	}
	if len(found) == 1 { // A renamed consumer may be stored under another name.
		name = found[0].Name
	}

	_, err = consumer.Remove(ctx, n.db, name)
	return err
}

// findConsumer returns the consumer with this current or former name, or nil. The caller holds
// n.mu.
func (n *Node) member(name string) *member {
	i := slices.IndexFunc(n.consumers, func(m *member) bool {
		return slices.Contains(m.about.Names, name)
	})
	if i < 0 {
		return nil
	}
	return n.consumers[i]
}

// listConsumers returns a copy of n.consumers, which is safe to use without n.mu.
func (n *Node) members() []*member {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.consumers)
}

// detachConsumer removes a consumer that is not running from the node. Its stored state stays. The
// caller holds n.mu.
func (n *Node) forget(m *member) {
	n.consumers = slices.DeleteFunc(n.consumers, func(other *member) bool { return other == m })
	if m.source != nil {
		n.shared.Leave(m.source)
	}
}

// startConsumers calls start for each consumer, including those that are added later.
func (n *Node) beginConsumers(begin func(*member)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.begin = begin
	for _, m := range n.consumers {
		begin(m)
	}
}

// areConsumersRunning reports whether every consumer has started, and registered in the database.
func (n *Node) consumersRun() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	starting := func(m *member) bool { return m.Status().ActiveSince.IsZero() }
	return n.begin != nil && !slices.ContainsFunc(n.consumers, starting)
}

// refuseNewConsumers makes further calls of Handle fail with ErrClosed.
func (n *Node) endConsumers() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.begin = nil
	n.over = true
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

// lastPublishedSeq returns the relay's stored stream sequence. The consumers' source starts there,
// because that one message wakes them for all earlier events too.
func (n *Node) startSeq(ctx context.Context) (seq uint64, err error) {
	err = private.Reader(n.db).QueryRowContext(ctx,
		`SELECT stream_seq FROM outlog_relay WHERE name = 'main'`).Scan(&seq)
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
