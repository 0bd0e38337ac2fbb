package subscription

import (
	"context"
	"fmt"
	"time"

	"outlog/broker"
	"outlog/internal/base/retry"
	"outlog/relay"
)

// WaitError says why a subscription cannot catch up.
type WaitError struct {
	Name string
	Link Link
}

func (e *WaitError) Error() string {
	return fmt.Sprintf("subscription %s waits: %s", e.Name, e.Link.Reason)
}

// AwaitContact blocks until the subscription has fixed its start, a new attempt to do so has failed, or ctx ends.
func (s *Subscription) AwaitContact(ctx context.Context) {
	_ = s.poll(ctx, func(p progress) bool { return p.hasContact || !s.opts.StartsNow }) // Health reports a failure.
}

// CatchUp blocks until the subscription has stored what its stream has now. It returns a *WaitError if a new
// attempt fails, or the subscription has stopped at a gap.
func (s *Subscription) CatchUp(ctx context.Context) error {
	// The stream may lose its last messages meanwhile. Heartbeats then end the wait, but the first one may have
	// been on its way already. They count only after a response of the leader, because a cut-off server sends them too.
	idleAt := s.snapshot().heartbeats + 2

	var tail relay.Tail
	var reached Link
	err := s.poll(ctx, func(p progress) bool {
		if p.source != s.opts.Source() {
			return false
		}
		if !tail.Exists {
			tail, _ = p.source.Tail(ctx) // If an error lasts, the reader fails too.
		}

		reached = p.link
		hasReadAll := tail.Exists && (tail.Msgs == 0 || p.readSeq >= tail.LastSeq || p.heartbeats >= idleAt)
		isLookingAhead := p.isHeld && p.link.State == Receiving
		return hasReadAll && !isLookingAhead
	})
	if err != nil {
		return err
	}

	if reached.Reason != "" {
		return &WaitError{s.opts.Name, reached}
	}
	return nil
}

// poll blocks until isDone returns true, or an attempt that began after the call has failed. It returns at once
// if there is no source yet.
func (s *Subscription) poll(ctx context.Context, isDone func(progress) bool) error {
	giveUpAt := s.snapshot().attempts + 2

	for pause := time.Millisecond; s.opts.Source() != nil; pause = min(2*pause, 50*time.Millisecond) {
		select {
		case s.wake <- struct{}{}:
		default:
		}

		p := s.snapshot()
		if isDone(p) {
			return nil
		}
		if p.attempts >= giveUpAt && p.source == nil {
			return &WaitError{s.opts.Name, p.link}
		}
		if !retry.Sleep(ctx, pause) {
			return fmt.Errorf("%w: subscription %s has not reached the end of its stream", context.Cause(ctx), s.opts.Name)
		}
	}
	return nil
}

// AwaitServer waits up to 2 seconds for the result of a broker's first attempt to start or connect. It reports
// whether the server is up.
func AwaitServer(ctx context.Context, b *broker.Broker) (isUp bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	for {
		if state := b.State(); state.Up || state.Restarts > 0 || !retry.Sleep(ctx, 2*time.Millisecond) {
			return state.Up
		}
	}
}
