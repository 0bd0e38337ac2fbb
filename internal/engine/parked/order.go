package parked

import (
	"context"
	"strings"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// Done removes an event that needs no more attempts, and makes the next one of its
// aggregate due now. It returns that one's id, "" if there is none. An event that is
// not parked is no error.
func (q Queue) Done(ctx context.Context, tx *store.Tx, eventID string) (next string, err error) {
	var a outbox.Aggregate
	found, err := store.Found(tx.QueryRowContext(ctx, `DELETE FROM outlog_parked WHERE consumer = ? AND event_id = ?
		RETURNING aggregate_type, aggregate_id`, q.Consumer, eventID), &a.Type, &a.ID)
	if err != nil || !found {
		return "", err
	}
	return q.Next(ctx, tx, a)
}

// ReleaseAll makes every blocked event due that no other one blocks. It reads all blocked events.
func (q Queue) ReleaseAll(ctx context.Context, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, q.form(releaseAll), q.clock(tx.Now()).UnixMicro(), q.Consumer)
	return err
}

// Next makes the first blocked event of an aggregate due now, unless another one
// blocks it still, and returns its id, "" if there is none.
func (q Queue) Next(ctx context.Context, tx *store.Tx, a outbox.Aggregate) (eventID string, err error) {
	return q.NextIn(ctx, tx, a, tx.Now())
}

// NextIn is Next in a transaction that is not the store's.
func (q Queue) NextIn(ctx context.Context, tx outbox.Execer, a outbox.Aggregate, now time.Time) (eventID string, err error) {
	_, err = store.Found(tx.QueryRowContext(ctx, q.form(releaseNext), q.clock(now).UnixMicro(), q.Consumer, a.Type, a.ID), &eventID)
	return eventID, err
}

// Block makes a due event wait again if another one of its aggregate goes first, and
// reports whether that is so: an earlier one, because a person has redriven both, or a
// later one that is running, which only SkipDead allows.
func (q Queue) Block(ctx context.Context, tx *store.Tx, r *outbox.Record) (bool, error) {
	n, err := store.Affected(tx.ExecContext(ctx, q.form(blockAgain), q.Consumer, r.EventID, r.AggregateType, r.AggregateID, r.Position))
	if n > 0 { // if it was running, an earlier one may have waited for that
		_, err = q.Next(ctx, tx, r.Aggregate())
	}
	return n > 0, err
}

// The statements for each event, for both values of SkipDead. Only the states that
// block are looked for, each with one search of the index outlog_parked_aggregate.
var (
	releaseNext = forms(`UPDATE outlog_parked AS k SET state = 'retrying', next_attempt_at = ?1, delay_us = 0
		WHERE consumer = ?2 AND event_id = (SELECT event_id FROM outlog_parked WHERE consumer = ?2 AND aggregate_type = ?3 AND aggregate_id = ?4
				AND state = 'blocked' ORDER BY position LIMIT 1)
		  AND NOT EXISTS (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate WHERE consumer = ?2 AND aggregate_type = ?3 AND aggregate_id = ?4
				AND state IN (BLOCKING) AND position < k.position)
		  AND NOT EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?2 AND aggregate_type = ?3 AND aggregate_id = ?4 AND state = 'running')
		RETURNING event_id`)
	blockAgain = forms(`UPDATE outlog_parked SET state = 'blocked' WHERE consumer = ?1 AND event_id = ?2 AND (
		EXISTS (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate WHERE consumer = ?1 AND aggregate_type = ?3 AND aggregate_id = ?4
			AND state IN ('blocked', BLOCKING) AND position < ?5)
		OR EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND aggregate_type = ?3 AND aggregate_id = ?4 AND state = 'running' AND position > ?5))`)
	releaseAll = forms(`UPDATE outlog_parked AS k SET state = 'retrying', next_attempt_at = ?1, delay_us = 0
		WHERE consumer = ?2 AND state = 'blocked' AND NOT EXISTS (SELECT 1 FROM outlog_parked e INDEXED BY outlog_parked_aggregate WHERE e.consumer = ?2
			AND e.aggregate_type = k.aggregate_type AND e.aggregate_id = k.aggregate_id AND e.state IN ('blocked', BLOCKING) AND e.position < k.position)
		AND NOT EXISTS (SELECT 1 FROM outlog_parked e WHERE e.consumer = ?2 AND e.aggregate_type = k.aggregate_type AND e.aggregate_id = k.aggregate_id AND e.state = 'running')`)
)

// forms returns a statement without and with SkipDead. BLOCKING must end a list of states of the
// innermost table, which needs INDEXED BY: only its row tells that a dead event is unrouted, and blocks nothing.
func forms(s string) [2]string {
	return relayForms(strings.ReplaceAll(s, "BLOCKING)", "BLOCKING) AND NOT "+IsUnrouted))
}

// relayForms is forms for a relay, which has no routes.
func relayForms(s string) [2]string {
	return [2]string{strings.ReplaceAll(s, "BLOCKING", "'retrying', 'delayed', 'running', 'dead'"),
		strings.ReplaceAll(s, "BLOCKING", "'retrying', 'delayed', 'running'")}
}

func (q Queue) form(s [2]string) string {
	if q.SkipDead {
		return s[1]
	}
	return s[0]
}
