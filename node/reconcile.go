package node

import (
	"context"

	"outlog/relay"
)

// Plan returns what Reconcile would do to make the stream match the log, without changing
// anything. While the relay runs, the stream is often slightly ahead of the stored cursor.
//
// Plan returns an error if the node has no relay, and relay.ErrOutage if the broker is
// unavailable.
func (n *Node) Plan(ctx context.Context) (relay.Plan, error) {
	if n.relay == nil {
		return relay.Plan{}, errNoRelay
	}
	r, err := n.newRelay() // the node's own may run
	if err != nil {
		return relay.Plan{}, err
	}
	return r.Plan(ctx)
}

// Reconcile makes the stream match the log, and returns the plan. In a running node the
// relay does the work, possibly after Reconcile has returned. It returns the errors of
// Plan, or a *relay.ForeignStreamError.
func (n *Node) Reconcile(ctx context.Context) (relay.Plan, error) {
	if n.relay == nil {
		return relay.Plan{}, errNoRelay
	}
	n.mu.Lock()
	running := n.cancel != nil
	n.mu.Unlock()
	if !running {
		return n.relay.Settle(ctx)
	}
	p, err := n.Plan(ctx)
	if err == nil && p.Refused {
		return p, &relay.ForeignStreamError{Plan: p}
	}
	n.relay.Recheck()
	return p, err
}
