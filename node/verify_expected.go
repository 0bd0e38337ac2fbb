package node

import (
	"context"
	"database/sql"

	"outlog/store"
)

// expectedEvents iterates over the events that the relay has recorded as published, in the order
// of their sequences. That differs from log order for events that the relay had parked. It loads
// one publication at a time, so that it keeps no snapshot of the database open.
type published struct {
	db      *sql.DB
	through uint64 // It is the sequence of the relay's stored cursor.
	pruned  int64  // Events up to this position are skipped.
	runs    []publishedRun
	page    []publishedEvent
}

// publication is a range of positions that the relay has published at consecutive sequences.
type publishedRun struct {
	first, last int64
	lastSeq     uint64
}

type publishedEvent struct {
	position int64
	eventID  string
	seq      uint64
}

// readExpectedEvents reads the relay's cursor and all publications in one short transaction. There
// is a publication for each save of the cursor, and each takes 24 bytes of memory.
func readPublished(ctx context.Context, db *sql.DB) (*published, error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()

	p := &published{db: db}
	err = tx.QueryRowContext(ctx, `
		SELECT stream_seq, pruned_through
		FROM outlog_relay, outlog_meta
		WHERE name = 'main'`).Scan(&p.through, &p.pruned)
	if err != nil {
		return nil, err
	}

	scan := func(rows *sql.Rows, r *publishedRun) error {
		return rows.Scan(&r.first, &r.last, &r.lastSeq)
	}
	p.runs, err = store.All(ctx, tx, scan, `
		SELECT first_position, last_position, last_stream_seq
		FROM outlog_publications
		ORDER BY first_stream_seq`)
	return p, err
}

// dropBefore drops the publications that end before seq, without loading their events.
func (p *published) from(seq uint64) {
	for len(p.runs) > 0 && p.runs[0].lastSeq < seq {
		p.runs = p.runs[1:]
	}
}

// advanceTo returns the event that should be at seq, if there is one, and moves past it.
func (p *published) at(ctx context.Context, seq uint64) (e publishedEvent, ok bool, err error) {
	if _, _, err := p.skipTo(ctx, seq); err != nil {
		return e, false, err
	}
	if len(p.page) == 0 || p.page[0].seq != seq {
		return e, false, nil
	}

	e, p.page = p.page[0], p.page[1:]
	return e, true, nil
}

// skipTo skips the events before seq. It returns the lowest and the highest of their positions, or
// zeros if it skipped nothing.
func (p *published) skipTo(ctx context.Context, seq uint64) (first, last int64, err error) {
	for {
		for len(p.page) > 0 && p.page[0].seq < seq {
			position := p.page[0].position
			if first == 0 || position < first {
				first = position
			}
			last = max(last, position)
			p.page = p.page[1:]
		}

		if len(p.page) > 0 || len(p.runs) == 0 {
			return first, last, nil
		}
		if err := p.read(ctx); err != nil {
			return first, last, err
		}
	}
}

// loadNextPage loads the events of the next publication into the page.
func (p *published) read(ctx context.Context) (err error) {
	run := p.runs[0]
	p.runs = p.runs[1:]

	scan := func(rows *sql.Rows, e *publishedEvent) error { return rows.Scan(&e.position, &e.eventID) }
	p.page, err = store.All(ctx, p.db, scan, `
		SELECT position, event_id
		FROM outbox
		WHERE position BETWEEN ? AND ?
			AND position > (SELECT pruned_through FROM outlog_meta)
		ORDER BY position`, run.first, run.last)

	// Count back from the last event, because the first ones may have been pruned.
	for i := range p.page {
		p.page[i].seq = run.lastSeq - uint64(len(p.page)-1-i)
	}
	return err
}
