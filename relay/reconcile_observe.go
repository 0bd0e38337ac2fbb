package relay

import (
	"context"
	"database/sql"
	"errors"

	"outlog/internal/engine/parked"
	"outlog/store"
)

// observe reads what reconcile needs.
func (r *Relay) observe(ctx context.Context, c Cursor) (o observed, err error) {
	o = observed{logID: r.log.ID(), at: r.db.Now(), cursor: c}
	if o.tail, err = r.pub.Tail(ctx); err != nil {
		return o, err
	}
	if o.highest, err = r.highestSeq(ctx); err != nil {
		return o, err
	}
	if !o.tail.Exists {
		return o, nil
	}
	known, err := r.ownsMark(ctx, o.tail.Mark)
	if err != nil {
		return o, err
	}
	o.stranger = !known
	if o.stranger {
		return o, nil
	}
	if o.tail.LastSeq >= o.tail.FirstSeq {
		if o.last, err = r.get(ctx, o.tail.LastSeq); err != nil {
			return o, err
		}
	}
	switch last := o.tail.LastSeq; {
	case last > o.cursor.StreamSeq:
		err = r.observeAhead(ctx, &o)
	case last < o.cursor.StreamSeq:
		o.atEnd, err = r.cursorAt(ctx, last, o.last)
	}
	return o, err
}

// observeAhead reads up to a window of messages after the cursor, and the events that belong there.
func (r *Relay) observeAhead(ctx context.Context, o *observed) (err error) {
	n := min(o.tail.LastSeq-o.cursor.StreamSeq, uint64(r.opts.WindowRows))
	if o.next, err = r.unpublished(ctx, o.cursor, n); err != nil {
		return err
	}
	o.beyond, o.parked = make([]*Message, n), map[string]int64{}
	first := o.cursor.StreamSeq + 1
	for seq := max(first, o.tail.FirstSeq); seq < first+n; seq++ {
		m, err := r.get(ctx, seq)
		var found []parked.Item
		o.beyond[seq-first] = m
		if m != nil {
			found, err = r.parked.Get(ctx, r.db.Reader(), m.Record.EventID)
		}
		if err != nil {
			return err
		}
		for _, it := range found {
			o.parked[it.EventID] = it.Position
		}
	}
	return nil
}

// notPassed leaves out the events that stay below the prune horizon, because counting them would
// skip the pruned ones between them.
const notPassed = `position > (SELECT pruned_through FROM outlog_meta)`

// unpublished reads position and id of the next n events after a cursor that belong on the
// stream. It reads no payloads: after a crash there may be thousands of large ones.
func (r *Relay) unpublished(ctx context.Context, c Cursor, n uint64) ([]entry, error) {
	return store.All(ctx, r.db.Reader(), func(rows *sql.Rows, e *entry) error {
		return rows.Scan(&e.Position, &e.EventID, &e.after)
	}, r.rows.in(`SELECT position, event_id, coalesce((SELECT max(position) FROM outbox WHERE position < o.position AND `+notPassed+`), 0)
		FROM outbox o WHERE position > ? AND `+notPassed+` AND `+notSetAside+` ORDER BY position LIMIT ?`), c.Position, n)
}

// get reads a message without its payload; nil when the stream does not hold it.
func (r *Relay) get(ctx context.Context, seq uint64) (*Message, error) {
	m, err := r.pub.Get(ctx, seq)
	if errors.Is(err, ErrNoMessage) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	m.Record.Payload = nil
	return &m, nil
}

// highestSeq is the highest stream sequence the relay ever had acknowledged.
func (r *Relay) highestSeq(ctx context.Context) (seq uint64, err error) {
	err = r.db.Reader().QueryRowContext(ctx, r.rows.in(`SELECT max(coalesce((SELECT max(last_stream_seq) FROM outlog_publications), 0),
		(SELECT stream_seq FROM outlog_relay WHERE name = 'main'))`)).Scan(&seq)
	return seq, err
}

// cursorAt returns the cursor of a stream that ends at seq, nil if the log no longer knows it.
// m is the stream's last message, nil if it holds none.
func (r *Relay) cursorAt(ctx context.Context, seq uint64, m *Message) (c *Cursor, err error) {
	c = &Cursor{StreamSeq: seq}
	var last int64
	var lastSeq uint64
	q := r.db.Reader()
	err = q.QueryRowContext(ctx, r.rows.in(`SELECT last_position, last_stream_seq FROM outlog_publications
		WHERE first_stream_seq <= ?1 AND last_stream_seq >= ?1`), seq).Scan(&last, &lastSeq)
	if err == nil {
		err = q.QueryRowContext(ctx, `SELECT position, event_id FROM outbox WHERE position <= ? AND `+notPassed+`
			ORDER BY position DESC LIMIT 1 OFFSET ?`, last, lastSeq-seq).Scan(&c.EventPosition, &c.EventID)
	}
	if errors.Is(err, sql.ErrNoRows) && m != nil { // it was pruned, but the event of the next sequence was not
		c.EventPosition, c.EventID = m.Record.Position, m.Record.EventID
		err = q.QueryRowContext(ctx, r.rows.in(`SELECT last_position FROM outlog_publications, outlog_meta
			WHERE first_stream_seq <= ?1 + 1 AND last_stream_seq > ?1 AND pruned_through >= ?2
			  AND last_stream_seq - (SELECT count(*) FROM outbox WHERE position BETWEEN first_position AND last_position AND `+notPassed+`) = ?1`),
			seq, c.EventPosition).Scan(&last)
	}
	if err == nil { // sequences rise with positions but for events that came late
		err = q.QueryRowContext(ctx, r.rows.in(`SELECT max(?2, coalesce(max(last_position), 0)) FROM outlog_publications
			WHERE last_stream_seq <= ?1`), seq, c.EventPosition).Scan(&c.Position)
	}
	if errors.Is(err, sql.ErrNoRows) {
		return nil, nil
	}
	return c, err
}
