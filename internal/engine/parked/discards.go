package parked

import (
	"context"
	"database/sql"

	"outlog/outbox"
	"outlog/store"
)

// An event that a consumer has given up has a row in outlog_discards, until a resend or a reset brings it back.

// IsDiscarded is the SQL condition that consumer ?1 has given up the event o of the log. The "> 0" keeps SQLite from
// turning the EXISTS into a join.
const IsDiscarded = `EXISTS (SELECT 1 FROM outlog_discards WHERE consumer = ?1 AND event_id = o.event_id) > 0`

// IsCancellation is the SQL condition that a row of outlog_discards records a cancelled job.
const IsCancellation = `kind = 'cancelled'`

// IsCancelled is IsDiscarded for a cancelled job.
const IsCancelled = `EXISTS (SELECT 1 FROM outlog_discards WHERE consumer = ?1 AND event_id = o.event_id AND ` + IsCancellation + `) > 0`

// discardKind returns the value of outlog_discards.kind.
func (e HistoryEntry) discardKind() string {
	switch {
	case e.isCancellation:
		return "cancelled"
	case e.IsAutomatic:
		return "automatic"
	}
	return "discarded"
}

func (e HistoryEntry) discardVerb() Verb {
	if e.isCancellation {
		return VerbCancelled
	}
	return VerbDiscarded
}

// Discard gives up events that meet a condition (such as IsDead or AwaitsRetry) for good, and
// makes the next event of each aggregate due.
func (q Queue) Discard(ctx context.Context, tx *store.Tx, condition string, entry HistoryEntry, eventIDs ...string) (int, error) {
	idsJSON, count, err := q.recordOutcomes(ctx, tx, eventIDs, condition, entry.discardVerb(), entry)
	if err != nil {
		return 0, err
	}
	if count == 0 {
		return 0, nil
	}

	const selectBlockedAggregates = `
		SELECT DISTINCT aggregate_type, aggregate_id
		FROM outlog_parked k
		WHERE ` + isListed + ` AND EXISTS (
			SELECT 1 FROM outlog_parked
			WHERE consumer = ?1 AND aggregate_type = k.aggregate_type AND aggregate_id = k.aggregate_id
				AND state = 'blocked')`
	scan := func(rows *sql.Rows, a *outbox.Aggregate) error { return rows.Scan(&a.Type, &a.ID) }
	aggregates, err := store.All(ctx, tx, scan, selectBlockedAggregates, q.Consumer, idsJSON)
	if err != nil {
		return 0, err
	}

	const moveToDiscards = `
		INSERT OR REPLACE INTO outlog_discards (consumer, event_id, position, kind, at, reacted)
		SELECT consumer, event_id, position, ?3, ?4, reacted FROM outlog_parked WHERE ` + isListed + `;
		DELETE FROM outlog_parked WHERE ` + isListed
	_, err = tx.ExecContext(ctx, moveToDiscards, q.Consumer, idsJSON, entry.discardKind(), tx.Now().UnixMicro())
	if err != nil {
		return count, err
	}
	for _, aggregate := range aggregates {
		if _, err = q.UnblockNext(ctx, tx, aggregate); err != nil {
			return count, err
		}
	}
	return count, nil
}

// DiscardUntried gives up an event that need not be parked, and makes the next one of its aggregate due. The caller must
// check that the event is unfinished and untried.
func (q Queue) DiscardUntried(ctx context.Context, tx *store.Tx, entry HistoryEntry, event *outbox.Record) error {
	const insert = `
		INSERT INTO outlog_discards (consumer, event_id, position, kind, at, reacted) VALUES (?, ?, ?, ?, ?, 0)
		ON CONFLICT DO UPDATE SET kind = excluded.kind, at = excluded.at`

	if err := q.RecordOutcome(ctx, tx, event, entry.discardVerb(), entry); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, insert, q.Consumer, event.EventID, event.Position, entry.discardKind(), tx.Now().UnixMicro())
	if err != nil {
		return err
	}

	if err := q.ExtendAhead(ctx, tx, event.Position); err != nil {
		return err
	}
	_, err = q.Complete(ctx, tx, event.EventID)
	return err
}

// UndiscardWhere lets the consumer handle discarded events again, and says so in their history. condition selects them,
// and refers to the consumer as ?1 and to conditionArg as ?2.
func (q Queue) UndiscardWhere(ctx context.Context, tx *store.Tx, condition string, conditionArg any) error {
	statements := `
		INSERT INTO outlog_attempts (consumer, event_id, position, outcome, error, at)
		SELECT consumer, event_id, position, 'reset', 'it is no longer given up', ?3 FROM outlog_discards WHERE ` + condition + `;
		DELETE FROM outlog_discards WHERE ` + condition

	_, err := tx.ExecContext(ctx, statements, q.Consumer, conditionArg, tx.Now().UnixMicro())
	return err
}

// DiscardedAfter returns the positions of the discarded events after a position.
func (q Queue) DiscardedAfter(ctx context.Context, from Scanner, after int64) (map[int64]bool, error) {
	const query = `SELECT position FROM outlog_discards WHERE ` + isAfter

	discarded := map[int64]bool{}
	err := scanPositions(ctx, from, func(position int64) { discarded[position] = true }, query, q.Consumer, after)
	return discarded, err
}

// selectExpiredDiscards selects up to ?3 automatic discards and cancellations from before the time ?1 whose events are pruned.
const selectExpiredDiscards = `
	SELECT consumer, event_id FROM outlog_discards d INDEXED BY outlog_discards_expiring
	WHERE kind <> 'discarded' AND at < ?1 AND NOT EXISTS (SELECT 1 FROM outbox WHERE position = d.position)
	LIMIT ?3`
