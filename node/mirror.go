package node

import (
	"context"
	"reflect"

	"outlog/broker"
	"outlog/mirror"
)

// mirrors reports whether the node is a mirror of another log.
func (o Options) mirrors() bool { return o.Mirror.Log != "" }

// checkMirror checks the options of a mirror. It refuses options that only the original node can
// set, such as the limits of the stream.
func (e *OptionsError) checkMirror(o Options) {
	if !o.mirrors() {
		e.refuse(o.Mirror.Now || o.Mirror.AcceptGap != 0, "Mirror.Log", "", "must be given with the other options of Mirror: the id of the log that is mirrored")
		return
	}
	e.part("Mirror", o.Mirror.Check())

	const theirs = "the stream is the mirrored log's"
	e.refuse(o.NATS.URL == "" && !o.NoBroker, "NATS.URL", "", "must be given with Mirror.Log: where the stream of the mirrored log is")
	e.refuse(o.NoBroker, "NoBroker", true, "must be off with Mirror.Log: a mirror reads the stream")
	e.refuse(o.NATS.Replicas != 0, "NATS.Replicas", o.NATS.Replicas, "must not be given with Mirror.Log: "+theirs)
	e.refuse(o.StreamMaxAge != 0, "StreamMaxAge", o.StreamMaxAge, "must not be given with Mirror.Log: "+theirs)
	e.refuse(o.MaxDisk != 0, "MaxDisk", o.MaxDisk, "must not be given with Mirror.Log: a mirror has no appends to refuse; RetentionBytes bounds a mirror")
	e.refuse(o.StreamMaxBytes != defaultStreamMaxBytes && o.MaxDisk == 0, "StreamMaxBytes", o.StreamMaxBytes, "must not be given with Mirror.Log: "+theirs)
	e.refuse(!reflect.ValueOf(o.Relay).IsZero(), "Relay", "", "must not be given with Mirror.Log: no relay runs in a mirror")
}

// openMirror creates the broker, and the mirror that copies the broker's stream into the log.
func (n *Node) newMirror(b broker.Options) (err error) {
	if n.broker, err = broker.New(b); err != nil {
		return err
	}

	o := n.opts.Mirror
	o.Logger = n.opts.logger("mirror")
	n.tap = n.broker.Tap()
	n.mirror, err = mirror.New(n.db, n.log, n.tap, o)
	return err
}

// runMirror copies the events of the stream into the log.
func (n *Node) runMirror(ctx context.Context) error {
	defer n.tap.Close()
	_ = n.broker.WaitUp(ctx) // Otherwise the mirror would begin by reporting an outage.
	return n.mirror.Run(ctx)
}
