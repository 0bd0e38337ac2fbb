package relay

import (
	"context"
	"fmt"
)

// Plan describes what a starting relay would do to make the stream match the log.
type Plan struct {
	// Stream is the name of the stream.
	Stream string `json:"stream"`
	// Action is "go on", "advance", "rewind", "rebuild" or "leave". "leave" means that the
	// stream belongs to another database.
	Action string `json:"action"`
	// Reason says why the action is needed. It is "" for "go on".
	Reason string `json:"reason"`
	// Refused reports whether the relay may not carry out the plan, so that an operator
	// must decide.
	Refused bool `json:"refused"`
	// FromPosition is the current position of the cursor.
	FromPosition int64 `json:"from_position"`
	// ToPosition is the position of the cursor after the action.
	ToPosition int64 `json:"to_position"`
	// Messages is the number of messages on the stream, which a rebuild would delete.
	Messages uint64 `json:"messages"`
	// FirstSeq is the first sequence on the stream.
	FirstSeq uint64 `json:"first_seq"`
	// LastSeq is the last sequence on the stream.
	LastSeq uint64 `json:"last_seq"`
	// NextSeq is the sequence that the next published message will get.
	NextSeq uint64 `json:"next_seq"`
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

// Plan returns what this relay would do if it started now, without changing anything. It
// may be called while another relay runs on the same log; the stream is then often
// slightly ahead of the stored cursor.
//
// It returns ErrOutage or an error of the store.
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

// Settle makes the stream match the log as a start would, and returns what it did. It
// publishes nothing. It takes the cursor over from any other relay, and must not be called
// while this relay runs.
//
// It returns ErrOutage, a *ForeignStreamError or an error of the store.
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

// Recheck makes a running relay compare the stream with the log before it publishes again,
// or at once if it is idle. It is safe for concurrent use.
//
// For package node of this module.
func (r *Relay) Recheck() {
	select {
	case r.recheck <- struct{}{}:
	default:
	}
}

func (r *Relay) describe(p plan, o observed) Plan {
	return Plan{Stream: r.opts.Stream, Action: p.action, Reason: p.reason, Refused: r.isForbidden(p, o),
		FromPosition: o.cursor.Position, ToPosition: p.cursor.Position, Messages: o.tail.Msgs, FirstSeq: o.tail.FirstSeq, LastSeq: o.tail.LastSeq,
		NextSeq: p.cursor.StreamSeq + 1}
}

// isForbidden reports whether a plan would touch another database's stream, or delete messages on
// an external server.
func (r *Relay) isForbidden(p plan, o observed) bool {
	return p.action == leave || r.opts.External && p.action == rebuild && o.tail.Msgs > 0
}
