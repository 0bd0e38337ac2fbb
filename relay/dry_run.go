package relay

import (
	"context"
	"fmt"
)

// Plan describes how a starting relay makes stream and log match.
type Plan struct {
	Stream       string `json:"stream"`        // its name
	Action       string `json:"action"`        // go on, advance, rewind, rebuild, or leave: it is another database's
	Reason       string `json:"reason"`        // why, "" to go on
	Refused      bool   `json:"refused"`       // a person must decide: the relay may not delete the stream
	FromPosition int64  `json:"from_position"` // the cursor
	ToPosition   int64  `json:"to_position"`   // the cursor to be
	Messages     uint64 `json:"messages"`      // that the stream holds, and a rebuild would delete
	FirstSeq     uint64 `json:"first_seq"`     // of the stream
	LastSeq      uint64 `json:"last_seq"`      // of the stream
	NextSeq      uint64 `json:"next_seq"`      // of the next message to be published
}

// String describes the action in words.
func (p Plan) String() string {
	again := fmt.Sprintf("publish the events after position %d, from sequence %d on", p.ToPosition, p.NextSeq)
	switch {
	case p.Action == leave:
		return "none: the stream belongs to another database. " + decide
	case p.Refused:
		return "none: the stream is on an external server. Delete it there and outlog recreates it, to " + again
	case p.Action == advance:
		return fmt.Sprintf("move the cursor forward from position %d to %d", p.FromPosition, p.ToPosition)
	case p.Action == rewind:
		return fmt.Sprintf("move the cursor back from position %d to %d, and %s again", p.FromPosition, p.ToPosition, again)
	case p.Action == rebuild && p.Messages > 0:
		return fmt.Sprintf("delete the stream with its %d messages, recreate it, and %s", p.Messages, again)
	case p.Action == rebuild:
		return "create the stream, and " + again
	}
	return fmt.Sprintf("none: stream and log agree at position %d", p.FromPosition)
}

// decide says how a person gives a copied database a stream.
const decide = "If the other one is gone for good, run `outlog identity keep`; if it still runs, stop this one and run `outlog identity new`"

// Plan returns what this relay would do if it started now, and changes nothing.
// It may be called while another one runs on the same log, which is then often
// found a little ahead of its stored cursor. Errors: ErrOutage, the store's.
//
// For packages internal/admin/console and node of this module.
func (r *Relay) Plan(ctx context.Context) (Plan, error) {
	c, err := r.stored(ctx, r.db.Reader())
	if err != nil {
		return Plan{}, err
	}
	p, o, err := r.plan(ctx, c)
	if err != nil {
		return Plan{}, err
	}
	return r.describe(p, o), nil
}

// Settle makes stream and log match as a start would, without publishing
// anything, and returns what it did. It makes this relay the owner; it must not
// run. Errors: ErrOutage, *ForeignStreamError, the store's.
//
// For package node of this module.
func (r *Relay) Settle(ctx context.Context) (Plan, error) {
	if err := r.claim(ctx); err != nil {
		return Plan{}, err
	}
	p, o, err := r.plan(ctx, r.cursor)
	if err != nil {
		return Plan{}, err
	}
	return r.describe(p, o), r.align(ctx)
}

// Recheck makes a running relay compare stream and log before it publishes
// again, and at once if it has nothing to publish. Safe from any goroutine.
//
// For package node of this module.
func (r *Relay) Recheck() {
	select {
	case r.recheck <- struct{}{}:
	default:
	}
}

func (r *Relay) describe(p plan, o observed) Plan {
	return Plan{Stream: r.opts.Stream, Action: p.action, Reason: p.reason, Refused: r.mayNot(p, o),
		FromPosition: o.cursor.Position, ToPosition: p.cursor.Position, Messages: o.tail.Msgs, FirstSeq: o.tail.FirstSeq, LastSeq: o.tail.LastSeq,
		NextSeq: p.cursor.StreamSeq + 1}
}

// mayNot reports whether a plan would touch another database's stream, or delete messages on
// an external server.
func (r *Relay) mayNot(p plan, o observed) bool {
	return p.action == leave || r.opts.External && p.action == rebuild && o.tail.Msgs > 0
}
