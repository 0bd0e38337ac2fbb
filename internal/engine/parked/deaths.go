package parked

import (
	"context"
	"time"

	"outlog/store"
)

// A poison event is one whose handler crashes the process, and would do so at every start. That an
// event was running during a crash proves little, because a deployment or the kernel may have killed
// the process. So detection has two stages, and outlog_parked.deaths counts the crashes of both:
//
//  1. An event that was running during three crashes becomes a suspect.
//  2. A suspect runs after all other due events, and in isolation for its first IsolationTime. Only
//     crashes during that time count. After three of them, the event is dead.
const (
	crashesUntilSuspect = 3
	crashesUntilDead    = 6
	// IsolationTime is how long a suspect runs alone.
	IsolationTime = 10 * time.Second
)

// poisonReason is stored as the last error of a poison event.
const poisonReason = "the process ended three times while this event alone was being handled"

// RequeueAfterRestart makes events due again that were running when the last run of the consumer
// ended, and those that wait for a start. died says that the process ended without
// stopping the consumer, and that its handlers may be the reason. It reads all running
// and blocked events.
func (q Queue) RequeueAfterRestart(ctx context.Context, tx *store.Tx, crashed bool) error {
	now := q.dueCutoff(tx.Now()).UnixMicro()
	if crashed {
		if _, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET deaths = deaths + 1
			WHERE consumer = ? AND state = 'running' AND (deaths < ? OR alone = 1)`, q.Consumer, crashesUntilSuspect); err != nil {
			return err
		}
		guilty, err := queryItems(ctx, tx, `k.consumer = ? AND k.state = 'running' AND k.deaths >= ?`, q.Consumer, crashesUntilDead)
		if err != nil {
			return err
		}
		for i := range guilty {
			if err := q.Fail(ctx, tx, &guilty[i].Record, Failure{Attempt: guilty[i].Attempts + 1, Dead: true, Error: poisonReason}); err != nil {
				return err
			}
		}
	}
	if _, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET state = 'retrying', next_attempt_at = ?, delay_us = 0, alone = 0
		WHERE consumer = ? AND (state = 'running' OR state = 'delayed' AND next_attempt_at IS NULL)`, now, q.Consumer); err != nil {
		return err
	}
	return q.UnblockAll(ctx, tx)
}

// NextSuspect returns the first suspect that is due, none if there is none.
func (q Queue) NextSuspect(ctx context.Context, reader store.Querier, now time.Time) ([]Item, error) {
	return queryItems(ctx, reader, `k.consumer = ?1 AND k.event_id = (SELECT event_id FROM outlog_parked d
		WHERE consumer = ?1 AND state = 'retrying' AND next_attempt_at <= ?2 AND deaths >= ?3 AND `+matchesTypes("d", "?4", "?5")+` ORDER BY next_attempt_at LIMIT 1)`,
		q.Consumer, now.UnixMicro(), crashesUntilSuspect, q.Types, q.ExcludeTypes)
}

// SetIsolated notes whether a running suspect is alone in the process.
func (q Queue) SetIsolated(ctx context.Context, db *store.DB, eventID string, isolated bool) error {
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_parked SET alone = ? WHERE consumer = ? AND event_id = ? AND state = 'running'`, isolated, q.Consumer, eventID)
		return err
	})
}
