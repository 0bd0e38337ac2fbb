package intake

import (
	"context"
	"time"

	"outlog/internal/base/ownheader"
	"outlog/internal/engine/timers"
)

// While the disk budget refuses new events, delayed events must still become due, because their delivery may be what
// frees the space. So the rows that wait for their import are read for cancellations, which need no space.

// cancelAhead cancels the timers that the rows after the cursor supersede, and imports nothing. It returns the time
// before which all committed rows have had that effect.
func (imp *importer) cancelAhead(ctx context.Context) (through time.Time, err error) {
	readAt := imp.db.Now()
	nextDue, err := timers.NextDue(ctx, imp.reader)
	if err != nil {
		return time.Time{}, err
	}
	if nextDue.IsZero() {
		return readAt, nil
	}

	// An import may have set timers that the rows which were read already supersede.
	if cursor := imp.record.cursor(); imp.ahead.cursor != cursor {
		imp.ahead = readAhead{cursor: cursor, lastRow: cursor}
	}

	for {
		batch, err := imp.source.Read(ctx, imp.ahead.lastRow+1)
		if err != nil {
			return time.Time{}, err
		}
		if err := imp.cancelSuperseded(ctx, batch.Rows); err != nil {
			return time.Time{}, err
		}

		if len(batch.Rows) > 0 {
			imp.ahead.lastRow = batch.Rows[len(batch.Rows)-1].Number
		}
		if !batch.HasMore() {
			return readAt, nil
		}
	}
}

// readAhead says which rows cancelAhead has read.
type readAhead struct{ cursor, lastRow int64 }

// cancelSuperseded cancels the timers that some rows would supersede if they were imported now.
func (imp *importer) cancelSuperseded(ctx context.Context, rows []Row) error {
	var superseding []*Row
	for i := range rows {
		if row := &rows[i]; row.Invalid == "" && row.Event.Headers[ownheader.Supersedes] != "" {
			superseding = append(superseding, row)
		}
	}
	if len(superseding) == 0 {
		return nil
	}

	return imp.transact(ctx, upToCursor, func(t *importTx) error {
		for _, row := range superseding {
			if err := t.cancelSuperseded(ctx, row); err != nil {
				return err
			}
		}
		return nil
	})
}

// cancelSuperseded does nothing for a row that is a duplicate, is blocked or is invalid, like importRow.
func (t *importTx) cancelSuperseded(ctx context.Context, row *Row) error {
	_, history, id, err := t.recognise(ctx, row, row.Ref())
	if err != nil {
		return err
	}
	isBlocked, err := t.isBlocked(ctx, row)
	if err != nil {
		return err
	}
	if history.isDuplicate || isBlocked || t.record.skips(row.Number) {
		return nil
	}

	event := row.toEvent(t.record.tenant)
	event.ID = id
	err = t.log.CancelSuperseded(ctx, t.tx, event)
	if refusalReason(err) != "" {
		return nil
	}
	return err
}
