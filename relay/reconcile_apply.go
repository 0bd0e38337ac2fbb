package relay

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"outlog/store"
)

// align makes stream and cursor match. When it returns nil the stream
// ends exactly at the cursor. An owner that was taken over touches nothing: it
// would compare the stream with a cursor of long ago.
func (r *Relay) align(ctx context.Context) error {
	if err := r.awaitsOperator(ctx); err != nil {
		return err
	}
	for {
		if err := r.guard(ctx, r.db.Reader()); err != nil {
			return r.notRead(err)
		}
		p, o, err := r.plan(ctx, r.cursor)
		if err != nil {
			return err
		}
		if r.isForbidden(p, o) {
			r.operatorWait = &operatorWait{&ForeignStreamError{r.describe(p, o)}, o.tail, !o.stranger, time.Now().Add(externalFactor * r.opts.BackoffMax)}
			return r.operatorWait.err
		}
		if p.action != goOn {
			if err := r.carryOut(ctx, p, o); err != nil {
				return err
			}
			continue
		}
		if done, err := r.claimStream(ctx, o.tail); err != nil {
			return err
		} else if !done {
			continue
		}
		r.setCursor(p.cursor)
		if risk := cmp.Or(o.tail.Unfit, o.tail.Risk, r.risk); risk != r.status.Load().Risk {
			r.opts.Logger.Warn("the stream is used although its settings are unsafe", "reason", risk)
			r.update(func(s *Status) { s.Risk = risk })
		}
		return nil
	}
}

// notRead adds context to an error that kept the relay from comparing the stream with the log.
// A site's operator knows of no stream, and the error itself names the hub.
func (r *Relay) notRead(err error) error {
	if r.opts.Upstream {
		return err
	}
	return fmt.Errorf("look at the stream: %w", err)
}

// carryOut changes the stream or the cursor as planned, and syncs the change.
func (r *Relay) carryOut(ctx context.Context, p plan, o observed) error {
	if p.action == rebuild {
		if err := r.pub.Recreate(ctx, p.firstSeq); err != nil {
			return err
		}
		if err := r.hook("relay.after-recreate"); err != nil {
			return err
		}
	}
	err := r.guardedDurable(ctx, func(tx *store.Tx) error {
		switch err := r.write(ctx, tx, &p.progress); {
		case err != nil, p.action == advance, p.action == rebuild && o.tail.Kept:
			return err
		case p.action == rewind:
			return r.cutAfterSeq(ctx, tx, p.cursor)
		}
		return r.cutAfterPosition(ctx, tx, p.cursor)
	})
	if err != nil {
		return err
	}
	if !(p.action == rebuild && o.highest == 0 && !o.tail.Exists) { // the first start is not logged
		how := []any{"action", p.action, "because", p.reason,
			"from_position", o.cursor.Position, "to_position", p.cursor.Position, "stream_seq", p.cursor.StreamSeq}
		if p.action == rebuild && o.tail.Exists { // it may be the log that has lost something
			r.opts.Logger.Warn("stream did not match the log and was rebuilt", how...)
		} else {
			r.opts.Logger.Info("stream and log reconciled", how...)
		}
		r.update(func(s *Status) { s.count(p.action) })
	}
	r.blame.dropEvidence()
	r.lookAt = time.Time{}
	r.setCursor(p.cursor)
	return nil
}

// looks bounds how often plan reads a stream that keeps changing.
const looks = 10

// plan compares the stream with a cursor and decides. It looks again before it decides to
// rebuild a stream that has changed since: messages expire between two requests.
func (r *Relay) plan(ctx context.Context, c Cursor) (p plan, o observed, err error) {
	for range looks {
		if o, err = r.observe(ctx, c); err != nil {
			return p, o, r.notRead(err)
		}
		if p = reconcile(o); p.action != rebuild {
			return p, o, nil
		}
		now, err := r.pub.Tail(ctx)
		if err != nil {
			return p, o, r.notRead(err)
		}
		switch {
		case now.Kept && o.tail.Kept: // a copy of this node may keep appending to the old stream
			p.cursor = Cursor{Position: c.Position, EventPosition: c.EventPosition, StreamSeq: p.firstSeq - 1}
			return p, o, nil
		case now == o.tail:
			p.cursor, err = r.rebuildFrom(ctx, p.firstSeq, o.cursor)
			return p, o, err
		}
	}
	return p, o, fmt.Errorf("look at the stream: %w: it changes all the time", ErrConflict)
}

// rebuildFrom returns the cursor before the first event that a new stream
// should hold: one that was published less than MaxAge ago, or never. When it was
// appended does not count: it may have waited for its time, or for the broker.
//
// An event that was published late lies among events that are too old, perhaps months of them,
// which would all be published again with it. So it counts only if it lies less than a window
// before the rest. To send it without them would hide from a mirror that it lacks some.
func (r *Relay) rebuildFrom(ctx context.Context, firstSeq uint64, old Cursor) (Cursor, error) {
	c := Cursor{StreamSeq: firstSeq - 1}
	query, args := `SELECT pruned_through FROM outlog_meta`, []any(nil)
	if r.opts.MaxAge > 0 {
		// All messages before the first recent publication count as old. The time of each
		// would not do: one by a wrong clock would hide all before it.
		query = `WITH young AS (SELECT min(first_stream_seq) AS seq FROM outlog_publications WHERE published_at >= ?1),
			old AS (SELECT coalesce(max(last_position), 0) AS through FROM outlog_publications, young WHERE first_stream_seq < seq)
			SELECT max(pruned_through, coalesce((SELECT min(first_position) - 1 FROM outlog_publications
				WHERE first_stream_seq >= seq AND first_position > through + 1 - ?3), ?2)) FROM outlog_meta, young, old`
		args = append(args, r.db.Now().Add(-r.opts.MaxAge).UnixMicro(), old.Position, r.opts.WindowRows)
	}
	err := r.db.Reader().QueryRowContext(ctx, r.rows.in(query), args...).Scan(&c.Position)
	if err == nil {
		err = r.findEvent(ctx, r.db.Reader(), &c)
	}
	return c, err
}
