package relay

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// publication is a run of events that lie side by side in the log and on the
// stream, so that the sequence of each can be counted out. It ends at every
// event that was passed over. An event that was parked and comes late is a
// publication of its own: no other covers its position, and its sequence is
// higher than those of events after it. So publications never overlap, neither
// in positions nor in sequences, but only the first rise one with the other
// without exception.
type publication struct {
	firstPosition, lastPosition int64
	firstSeq, lastSeq           uint64
	at                          time.Time
}

// entry is an event that belongs on the stream next.
type entry struct {
	outbox.Record
	after int64 // position of the event before it in the log; 0 if it comes late
	late  bool  // it is parked
	again bool  // it has failed before
}

// progress is a cursor with the publications that led to it from the stored one. A crash loses
// no event with it: the stream is then ahead of the stored cursor by events of the log, and
// reconcile finds the same progress there.
type progress struct {
	cursor Cursor
	pubs   []publication
	late   []string // ids of the parked events among them
}

// add advances the cursor past the stream's next message. The event joins the last publication
// only if the log holds nothing between them.
func (p *progress) add(e *entry, at time.Time) {
	seq := p.cursor.StreamSeq + 1
	p.cursor = Cursor{Position: max(p.cursor.Position, e.Position), EventID: e.EventID, StreamSeq: seq, EventPosition: e.Position}
	if e.late {
		p.late = append(p.late, e.EventID)
	}
	if n := len(p.pubs); n == 0 || p.pubs[n-1].lastPosition != e.after {
		p.pubs = append(p.pubs, publication{firstPosition: e.Position, firstSeq: seq})
	}
	last := &p.pubs[len(p.pubs)-1]
	last.lastPosition = e.Position
	last.lastSeq = seq
	last.at = at
}

// write stores the cursor and its publications, and removes the events among them that were
// parked, which releases those that they blocked. A publication may exist already, in a shorter
// form, if an earlier write committed but reported a failure.
func (r *Relay) write(ctx context.Context, tx *store.Tx, done *progress) error {
	c := done.cursor
	if err := r.rows.exec(ctx, tx, "write the relay's cursor", []any{c.Position, c.EventID, r.opts.Stream, int64(c.StreamSeq)},
		`UPDATE outlog_relay SET position = ?, event_id = ?, stream = ?, stream_seq = ? WHERE name = 'main'`); err != nil {
		return err
	}
	for _, p := range done.pubs {
		n, err := store.Affected(tx.ExecContext(ctx, r.rows.in(`INSERT INTO outlog_publications
			(first_position, last_position, first_stream_seq, last_stream_seq, published_at) VALUES (?, ?, ?, ?, ?)
			ON CONFLICT (first_position) DO UPDATE SET last_position = excluded.last_position, last_stream_seq = excluded.last_stream_seq,
				published_at = excluded.published_at WHERE first_stream_seq = excluded.first_stream_seq`),
			p.firstPosition, p.lastPosition, p.firstSeq, p.lastSeq, p.at.UnixMicro()))
		if err != nil {
			return fmt.Errorf("write publication: %w", err)
		}
		if n != 1 {
			return fmt.Errorf("write publication: position %d is on the stream at another sequence than %d", p.firstPosition, p.firstSeq)
		}
	}
	for _, id := range done.late {
		if _, err := r.parked.Done(ctx, tx, id); err != nil {
			return fmt.Errorf("clear parked event: %w", err)
		}
	}
	return nil
}

// cutAfterSeq removes the publications after the cursor's sequence, which the stream has lost.
// Lost events up to the cursor's position came late; the relay does not read them again, so
// they are parked again, due at once.
func (r *Relay) cutAfterSeq(ctx context.Context, tx *store.Tx, c Cursor) error {
	lost, err := store.All(ctx, tx, func(rows *sql.Rows, e *outbox.Record) error {
		return rows.Scan(&e.EventID, &e.Position, &e.AggregateType, &e.AggregateID)
	}, r.rows.in(`SELECT o.event_id, o.position, o.aggregate_type, o.aggregate_id
		  FROM outlog_publications p JOIN outbox o ON o.position BETWEEN p.first_position AND p.last_position
		 WHERE p.first_stream_seq > ? AND o.position <= ? AND `+notPassed), c.StreamSeq, c.Position)
	if err != nil {
		return fmt.Errorf("park what the stream has lost: %w", err)
	}
	for i := range lost {
		if err = r.parked.Park(ctx, tx, &lost[i], parked.Wait{State: parked.Retrying, Reason: "the stream has lost it"}); err != nil {
			return fmt.Errorf("park what the stream has lost: %w", err)
		}
	}
	return r.rows.exec(ctx, tx, "cut publications", []any{c.StreamSeq, c.EventPosition},
		`DELETE FROM outlog_publications WHERE first_stream_seq > ?1`,
		`UPDATE outlog_publications SET last_position = ?2, last_stream_seq = ?1 WHERE first_stream_seq <= ?1 AND last_stream_seq > ?1`)
}

// cutAfterPosition removes the publications after the cursor of a stream that is being
// rebuilt, and records the earlier events as skipped. If the cursor lies inside a publication,
// its earlier events are pruned.
func (r *Relay) cutAfterPosition(ctx context.Context, tx *store.Tx, c Cursor) error {
	return r.rows.exec(ctx, tx, "cut publications", []any{c.Position, tx.Now().UnixMicro()},
		`DELETE FROM outlog_publications WHERE last_position > ?1`,
		`DELETE FROM outlog_skips WHERE consumer = 'relay'`,
		`INSERT INTO outlog_skips (consumer, after_position, through_position, skipped_at)
			SELECT 'relay', pruned_through, ?1, ?2 FROM outlog_meta WHERE pruned_through < ?1`)
}

// Forget deletes the relay's publication records for the events up to position through. A
// publication record says where on the stream a range of events is stored. It is deleted
// only when its whole range is covered. Call Forget in the transaction that prunes the
// events.
//
// For package internal/upkeep/retention of this module.
func Forget(ctx context.Context, tx *store.Tx, through int64) error {
	for _, w := range []rows{ofStream, ofHeadquarters} {
		err := w.exec(ctx, tx, "forget publications", []any{through},
			`DELETE FROM outlog_publications WHERE first_position <= ?1 AND last_position <= ?1`,
			`DELETE FROM outlog_skips WHERE consumer = 'relay' AND through_position <= ?1`)
		if err != nil {
			return err
		}
	}
	return nil
}
