package node

import (
	"context"
	"reflect"

	"outlog/broker"
	"outlog/mirror"
)

// isMirror reports whether the node is a mirror of another log.
func (o Options) isMirror() bool { return o.Mirror.Log != "" }

// checkMirror checks the options of a mirror. It refuses options that only the original node can
// set, such as the limits of the stream.
func (e *OptionsError) checkMirror(o Options) {
	if !o.isMirror() {
		e.refuseIf(o.Mirror.Now || o.Mirror.AcceptGap != 0,
			"Mirror.Log", "", "is required with the other options of Mirror; set it to the id of the log to mirror")
		return
	}
	e.addComponentError("Mirror", o.Mirror.Check())

	const originalOwnsStream = "must not be set with Mirror.Log, because the stream belongs to the mirrored log"
	e.refuseIf(o.NATS.URL == "" && !o.NoBroker,
		"NATS.URL", "", "is required with Mirror.Log; set it to the server that has the mirrored log's stream")
	e.refuseIf(o.NoBroker, "NoBroker", true, "must be off with Mirror.Log: a mirror reads the stream")
	e.refuseIf(o.NATS.Replicas != 0, "NATS.Replicas", o.NATS.Replicas, originalOwnsStream)
	e.refuseIf(o.StreamMaxAge != 0, "StreamMaxAge", o.StreamMaxAge, originalOwnsStream)
	e.refuseIf(o.MaxDisk != 0,
		"MaxDisk", o.MaxDisk,
		"must not be set with Mirror.Log, because a mirror has no appends to refuse; use RetentionBytes")

	// StreamMaxBytes already has its default, which MaxDisk may have lowered.
	hasStreamMaxBytes := o.StreamMaxBytes != defaultStreamMaxBytes && o.MaxDisk == 0
	e.refuseIf(hasStreamMaxBytes, "StreamMaxBytes", o.StreamMaxBytes, originalOwnsStream)
	e.refuseIf(!reflect.ValueOf(o.Relay).IsZero(),
		"Relay", "", "must not be set with Mirror.Log, because a mirror has no relay")
}

// openMirror creates the broker, and the mirror that copies the broker's stream into the log.
func (n *Node) openMirror(brokerOpts broker.Options) (err error) {
	if n.broker, err = broker.New(brokerOpts); err != nil {
		return err
	}

	opts := n.opts.Mirror
	opts.Logger = n.opts.logger("mirror")
	n.tap = n.broker.Tap()
	n.mirror, err = mirror.New(n.db, n.log, n.tap, opts)
	return err
}

// runMirror copies the events of the stream into the log.
func (n *Node) runMirror(ctx context.Context) error {
	defer n.tap.Close()
	_ = n.broker.WaitUp(ctx) // Otherwise the mirror would begin by reporting an outage.
	return n.mirror.Run(ctx)
}
