package parked

import (
	"context"
	"database/sql"
	"strings"

	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

// When a new tenant takes the name of a removed one, the events so far are its predecessor's. A receiver cannot
// tell the two apart, so such an event is set aside instead of sent, unless an operator has retried it by its id.

// PredecessorReason is why such an event is dead.
const PredecessorReason = "it belongs to a removed tenant whose name a new one has taken; it blocks no other event, and only a retry by its id sends it"

// IsOfPredecessor selects the rows of such events.
const IsOfPredecessor = `(state = 'dead' AND delay_us = -2)`

// succession is the latest change of a name's owner.
type succession struct {
	lastPosition  int64 // the last position of the log before it
	lastHistoryID int64 // the last entry of the history before it
}

// Successions has the successions of a log, by the tenant's name.
type Successions map[string]succession

// ReadSuccessions returns all of them.
func ReadSuccessions(ctx context.Context, reader store.Querier) (Successions, error) {
	all := Successions{}
	_, err := store.All(ctx, reader, func(rows *sql.Rows, s *succession) error {
		var tenant string
		err := rows.Scan(&tenant, &s.lastPosition, &s.lastHistoryID)
		all[tenant] = *s
		return err
	}, `SELECT tenant, through_position, through_history FROM outlog_successions ORDER BY id`)
	return all, err
}

// after returns the succession that an event precedes. A name may have colons too.
func (all Successions) after(r *outbox.Record) (s succession, precedes bool) {
	for id := r.AggregateID; len(all) > 0 && !precedes && strings.Contains(id, ":"); {
		id = id[:strings.LastIndexByte(id, ':')]
		s = all[id]
		precedes = r.Position <= s.lastPosition
	}
	return s, precedes
}

// BelongsToPredecessor reports whether an event is a predecessor's.
func (all Successions) BelongsToPredecessor(r *outbox.Record) bool {
	_, precedes := all.after(r)
	return precedes
}

// RecordSuccession records that a new tenant has taken a name, and sets the predecessor's parked
// events aside. Each dispatcher does the same for the events that it has claimed or not yet read.
func RecordSuccession(ctx context.Context, tx *store.Tx, tenant string) error {
	if _, err := tx.ExecContext(ctx, `INSERT INTO outlog_successions (tenant, through_position, through_history)
		VALUES (?, coalesce((SELECT max(position) FROM outbox), 0), coalesce((SELECT max(id) FROM outlog_attempts), 0))`, tenant); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, setAsidePredecessorsWhere+`aggregate_id >= ?4 || ':' AND aggregate_id < ?4 || ';' AND state <> 'running' AND consumer NOT IN (?5, ?6)`,
		PredecessorReason, retry.Fingerprint(0, PredecessorReason), tx.Now().UnixMicro(), tenant, Relay, Upstream)
	return err
}

const setAsidePredecessorsWhere = `UPDATE outlog_parked SET state = 'dead', delay_us = -2, last_error = ?1, fingerprint = ?2, failed_at = ?3,
	failing_since = 0, cause = '', status = 0, alone = 0 WHERE `

// SetAsideIfPredecessors sets a parked event aside if it is a predecessor's, and reports whether it did. It leaves one that an
// operator has redriven since, until that is dead again.
func (q Queue) SetAsideIfPredecessors(ctx context.Context, tx *store.Tx, all Successions, event *outbox.Record) (bool, error) {
	s, precedes := all.after(event)
	if !precedes {
		return false, nil
	}
	n, err := store.Affected(tx.ExecContext(ctx, setAsidePredecessorsWhere+`consumer = ?4 AND event_id = ?5 AND (state = 'dead' OR NOT EXISTS (
			SELECT 1 FROM outlog_attempts WHERE consumer = ?4 AND event_id = ?5 AND outcome = 'redriven' AND id > ?6))`,
		PredecessorReason, retry.Fingerprint(0, PredecessorReason), tx.Now().UnixMicro(), q.Consumer, event.EventID, s.lastHistoryID))
	if err != nil {
		return false, err
	}
	if n == 0 {
		return false, nil
	}

	_, err = q.UnblockNext(ctx, tx, event.Aggregate())
	return true, err
}
