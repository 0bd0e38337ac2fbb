package node

import (
	"context"
	"database/sql"

	"outlog/store"
)

// published iterates over the events that should be on the stream, by sequence: those in
// publications. An event that was parked at the relay comes later than its position. It reads
// the log publication by publication, so that it holds no snapshot.
type published struct {
	db      *sql.DB
	through uint64 // the relay's stored sequence
	pruned  int64  // events up to this position are not among them
	runs    []publishedRun
	page    []publishedEvent
}

// publishedRun is a publication: its events, counted from the last, have
// sequences without a gap.
type publishedRun struct {
	first, last int64 // positions
	lastSeq     uint64
}

type publishedEvent struct {
	position int64
	eventID  string
	seq      uint64
}

// readPublished reads the publications, in one short transaction. It takes 24 bytes for each
// publication, that is for each write of the relay's cursor.
func readPublished(ctx context.Context, db *sql.DB) (*published, error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()
	p := &published{db: db}
	if err := tx.QueryRowContext(ctx, `SELECT stream_seq, pruned_through FROM outlog_relay, outlog_meta WHERE name = 'main'`).
		Scan(&p.through, &p.pruned); err != nil {
		return nil, err
	}
	p.runs, err = store.All(ctx, tx, func(rows *sql.Rows, r *publishedRun) error { return rows.Scan(&r.first, &r.last, &r.lastSeq) },
		`SELECT first_position, last_position, last_stream_seq FROM outlog_publications ORDER BY first_stream_seq`)
	return p, err
}

// from drops the publications that end before a sequence.
func (p *published) from(seq uint64) {
	for len(p.runs) > 0 && p.runs[0].lastSeq < seq {
		p.runs = p.runs[1:]
	}
}

// at returns the event that should be at a sequence, and goes on after it.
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

// skipTo passes over the events before a sequence, and returns the lowest and
// the highest position among them, 0 if there is none.
func (p *published) skipTo(ctx context.Context, seq uint64) (first, last int64, err error) {
	for {
		for len(p.page) > 0 && p.page[0].seq < seq {
			if e := p.page[0]; first == 0 || e.position < first {
				first = e.position
			}
			last = max(last, p.page[0].position)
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

// read reads the events of the next run.
func (p *published) read(ctx context.Context) (err error) {
	run := p.runs[0]
	p.runs = p.runs[1:]
	p.page, err = store.All(ctx, p.db, func(rows *sql.Rows, e *publishedEvent) error { return rows.Scan(&e.position, &e.eventID) },
		`SELECT position, event_id FROM outbox WHERE position BETWEEN ? AND ? AND position > (SELECT pruned_through FROM outlog_meta) ORDER BY position`, run.first, run.last)
	for i := range p.page {
		p.page[i].seq = run.lastSeq - uint64(len(p.page)-1-i)
	}
	return err
}
