package node

import (
	"context"
	"database/sql"

	"outlog/internal/base/logrow"
	"outlog/store"
)

// expectedEvents iterates over the events that the relay has recorded as published, in the order
// of their sequences. That differs from log order for events that the relay had parked. It loads
// one publication at a time, so that it keeps no snapshot of the database open.
type expectedEvents struct {
	db            *sql.DB
	cursorSeq     uint64 // the sequence of the relay's stored cursor
	prunedThrough int64  // Events up to this position are skipped.
	publications  []publication
	page          []publishedEvent
}

// publication is a range of positions that the relay has published at consecutive sequences.
type publication struct {
	firstPosition, lastPosition int64
	lastSeq                     uint64
}

type publishedEvent struct {
	position int64
	eventID  string
	seq      uint64
}

// readExpectedEvents reads the relay's cursor and all publications in one short transaction. There
// is a publication for each save of the cursor, and each takes 24 bytes of memory.
func readExpectedEvents(ctx context.Context, db *sql.DB) (*expectedEvents, error) {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()

	expected := &expectedEvents{db: db}
	err = tx.QueryRowContext(ctx, `
		SELECT stream_seq, pruned_through
		FROM outlog_relay, `+logrow.RowSQL+`
		WHERE name = 'main'`).Scan(&expected.cursorSeq, &expected.prunedThrough)
	if err != nil {
		return nil, err
	}

	scan := func(rows *sql.Rows, pub *publication) error {
		return rows.Scan(&pub.firstPosition, &pub.lastPosition, &pub.lastSeq)
	}
	expected.publications, err = store.All(ctx, tx, scan, `
		SELECT first_position, last_position, last_stream_seq
		FROM outlog_publications
		ORDER BY first_stream_seq`)
	return expected, err
}

// dropBefore drops the publications that end before seq, without loading their events.
func (e *expectedEvents) dropBefore(seq uint64) {
	for len(e.publications) > 0 && e.publications[0].lastSeq < seq {
		e.publications = e.publications[1:]
	}
}

// advanceTo returns the event that should be at seq, if there is one, and moves past it.
func (e *expectedEvents) advanceTo(ctx context.Context, seq uint64) (event publishedEvent, ok bool, err error) {
	if _, _, err := e.skipTo(ctx, seq); err != nil {
		return event, false, err
	}
	if len(e.page) == 0 || e.page[0].seq != seq {
		return event, false, nil
	}

	event, e.page = e.page[0], e.page[1:]
	return event, true, nil
}

// skipTo skips the events before seq. It returns the lowest and the highest of their positions, or
// zeros if it skipped nothing.
func (e *expectedEvents) skipTo(ctx context.Context, seq uint64) (minPosition, maxPosition int64, err error) {
	for {
		for len(e.page) > 0 && e.page[0].seq < seq {
			position := e.page[0].position
			if minPosition == 0 || position < minPosition {
				minPosition = position
			}
			maxPosition = max(maxPosition, position)
			e.page = e.page[1:]
		}

		if len(e.page) > 0 || len(e.publications) == 0 {
			return minPosition, maxPosition, nil
		}
		if err := e.loadNextPage(ctx); err != nil {
			return minPosition, maxPosition, err
		}
	}
}

// loadNextPage loads the events of the next publication into the page.
func (e *expectedEvents) loadNextPage(ctx context.Context) (err error) {
	pub := e.publications[0]
	e.publications = e.publications[1:]

	scan := func(rows *sql.Rows, event *publishedEvent) error { return rows.Scan(&event.position, &event.eventID) }
	e.page, err = store.All(ctx, e.db, scan, `
		SELECT position, event_id
		FROM outbox
		WHERE position BETWEEN ? AND ?
			AND position > `+logrow.PrunedThroughSQL+`
		ORDER BY position`, pub.firstPosition, pub.lastPosition)

	// Count back from the last event, because the first ones may have been pruned.
	for i := range e.page {
		e.page[i].seq = pub.lastSeq - uint64(len(e.page)-1-i)
	}
	return err
}
