package node

import (
	"outlog/consumer"
	"outlog/mirror"
	"outlog/relay"
)

// Status is the state of a node's moving parts.
type Status struct {
	BrokerUp     bool
	BrokerReason string // why it is not up
	// BrokerRestarts and BrokerQuarantines are those of broker.State.
	BrokerRestarts, BrokerQuarantines int
	Relay                             relay.Status
	Upstream                          relay.Status  // of the relay to headquarters, if there is one
	Mirror                            mirror.Status // of a mirror, which has no relay
	Consumers                         []consumer.Status
}

// Status returns the state of the moving parts. Safe from any goroutine.
func (n *Node) Status() Status {
	var s Status
	if n.broker != nil {
		b := n.broker.State()
		s.BrokerUp, s.BrokerReason, s.BrokerRestarts, s.BrokerQuarantines = b.Up, b.Reason, b.Restarts, b.Quarantines
	}
	if n.relay != nil {
		s.Relay = n.relay.Status()
	}
	if n.up != nil {
		s.Upstream = n.up.Status()
	}
	if n.mirror != nil {
		s.Mirror = n.mirror.Status()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.consumers {
		s.Consumers = append(s.Consumers, c.Status())
	}
	return s
}
