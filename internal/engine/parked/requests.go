package parked

import (
	"context"
	"database/sql"
	"time"

	"outlog/outbox"
	"outlog/store"
)

// An operator's request for a delivery exempts it from rules that would leave it out, such as a run's expiry, or a reset
// that was asked for earlier. outlog_delivery_requests has the latest request of each kind.

// requestKind says how an operator has asked for a delivery. Its values are stored.
type requestKind string

const (
	retryRequest      requestKind = "retried"
	redriveRequest    requestKind = "redriven"
	resendRequest     requestKind = "resent"
	revocationRequest requestKind = "revoked"
	replayRequest     requestKind = "reset"
)

// These SQL conditions select the request r.
const (
	IsRedrive = `r.kind = '` + string(redriveRequest) + `'`
	IsResend  = `r.kind = '` + string(resendRequest) + `'`

	// NamesEvent selects the requests of commands that choose events, which a reset does not.
	NamesEvent = `r.kind <> '` + string(replayRequest) + `'`
)

// HasRequest returns the SQL condition that a delivery has a request r that meets a condition. consumer and position
// are SQL expressions.
func HasRequest(consumer, position, condition string) string {
	return `EXISTS (SELECT 1 ` + fromRequests(consumer, position, condition) + `)`
}

// RequestTime is like HasRequest, and returns an expression for the time of the latest such request, or 0.
func RequestTime(consumer, position, condition string) string {
	return `(SELECT coalesce(max(r.at), 0) ` + fromRequests(consumer, position, condition) + `)`
}

func fromRequests(consumer, position, condition string) string {
	return `FROM outlog_delivery_requests r
		WHERE r.position = ` + position + ` AND r.consumer IN (` + consumer + `) AND ` + condition
}

// storeRequests stores a request for each event that an SQL query selects. The query has the column position, and
// refers to the consumer as ?1 and to queryArg as ?2.
func (q Queue) storeRequests(ctx context.Context, tx *store.Tx, kind requestKind, query string, queryArg any) error {
	insert := `
		INSERT OR REPLACE INTO outlog_delivery_requests (position, consumer, kind, at, last_reset, last_succession)
		SELECT position, ?1, ?3, ?4,
			(SELECT coalesce(max(id), 0) FROM outlog_requests), (SELECT coalesce(max(id), 0) FROM outlog_successions)
		FROM (` + query + `)`

	_, err := tx.ExecContext(ctx, insert, q.Consumer, queryArg, string(kind), tx.Now().UnixMicro())
	return err
}

// recordRequests stores a request, and a corrected payload, for each listed event that is parked and meets an SQL
// condition. It adds them to the history, and returns their ids as a JSON array, and their number.
func (q Queue) recordRequests(
	ctx context.Context, tx *store.Tx, eventIDs []string, condition string, kind requestKind, entry HistoryEntry,
) (idsJSON string, count int, err error) {
	idsJSON, count, err = q.recordOutcomes(ctx, tx, eventIDs, condition, Verb(kind), entry)
	if err != nil {
		return "", 0, err
	}
	if err := q.storeRequests(ctx, tx, kind, `SELECT position FROM outlog_parked WHERE `+isListed, idsJSON); err != nil {
		return "", 0, err
	}
	return idsJSON, count, q.storeCorrection(ctx, tx, idsJSON, entry.Payload)
}

// RecordReplay stores that a reset repeats the events which an SQL query selects; see storeRequests.
func (q Queue) RecordReplay(ctx context.Context, tx *store.Tx, query string, queryArg any) error {
	return q.storeRequests(ctx, tx, replayRequest, query, queryArg)
}

// RevokeLease asks the target to take an event away from the worker that holds it. The event need not be parked.
func (q Queue) RevokeLease(ctx context.Context, tx *store.Tx, entry HistoryEntry, event *outbox.Record) error {
	if err := q.RecordOutcome(ctx, tx, event, VerbRetried, entry); err != nil {
		return err
	}
	return q.storeRequests(ctx, tx, revocationRequest, `SELECT ?2 AS position`, event.Position)
}

// RevokedLeases returns when RevokeLease was last called for each of some events, by their ids. It leaves out the
// events for which it never was.
func (q Queue) RevokedLeases(ctx context.Context, reader store.Querier, eventIDs []string) (map[string]time.Time, error) {
	const query = `
		SELECT o.event_id, r.at
		FROM json_each(?2) listed
		CROSS JOIN outbox o ON o.event_id = listed.value
		CROSS JOIN outlog_delivery_requests r ON r.position = o.position AND r.consumer = ?1 AND r.kind = ?3`

	revokedAt := map[string]time.Time{}
	collect := func(rows *sql.Rows, eventID *string) error {
		var at time.Time
		err := rows.Scan(eventID, microsScanner{&at})
		revokedAt[*eventID] = at
		return err
	}
	_, err := store.All(ctx, reader, collect, query, q.Consumer, jsonOf(eventIDs), string(revocationRequest))
	return revokedAt, err
}
