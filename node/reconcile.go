package node

import (
	"context"

	"outlog/relay"
)

// Plan returns how stream and log would come together now, and changes nothing.
// Beside a running relay the stream is often found a little ahead of the stored
// cursor. Errors: errors of a node without relay, relay.ErrOutage.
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

// Reconcile makes stream and log match, and returns the plan. In a running node the relay does
// it, possibly after Reconcile has returned. Errors: those of Plan, *relay.ForeignStreamError.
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
