// Package delivery reads the state of deliveries: which state one is in, how many are in each,
// and how old the oldest is. It only reads; package parked has the actions.
//
// A cursor alone does not tell the state. An event at or below it may be parked. An event after
// it, up to outlog_consumers.ahead_through, may be delivered, skipped, parked or given up. So an
// event's own rows decide first, and the cursor decides only for an event without any. Such an
// event after the cursor is called unread here.
package delivery

import (
	"context"
	"database/sql"
	"time"

	"outlog/consumer"
	"outlog/internal/engine/parked"
	"outlog/internal/engine/stored"
	"outlog/store"
)

// The states of a delivery.
const (
	Waiting   = "waiting"   // it has not failed: it is not tried yet, or its first attempt is running
	Failing   = "failing"   // an attempt failed, and another is planned or running
	Dead      = "dead"      // no further attempt is planned
	Delivered = "delivered" // an attempt succeeded
	Skipped   = "skipped"   // by the target's when, or by a reset
	GivenUp   = "given up"  // an operator has discarded it
)

// Link identifies an event.
type Link struct {
	EventID          string    `json:"event_id"`
	Position         int64     `json:"position"`
	Type             string    `json:"type"`
	AggregateType    string    `json:"aggregate_type"`
	AggregateID      string    `json:"aggregate_id"`
	AggregateVersion int64     `json:"aggregate_version"`
	CreatedAt        time.Time `json:"created_at"`
}

// Outcome is what a consumer has done with an event.
type Outcome struct {
	consumer.Outcome
	// Is names the state of the delivery. It is "" if the consumer does not get the event.
	Is string
	// Filtered says that the target's when did not accept the event.
	Filtered bool
	// Overtaken says that its type was added after a newer event of its aggregate had been sent.
	Overtaken bool
}

// unparked has the state for each state of a consumer.Outcome without a parked row.
var unparked = map[string]string{"pending": Waiting, "applied": Delivered, "skipped": Skipped, "discarded": GivenUp}

// Outcomes returns the state of an event at each consumer, by name.
func Outcomes(ctx context.Context, q store.Querier, eventID string, position int64, eventType string) ([]Outcome, error) {
	all, err := consumer.Outcomes(ctx, q, eventID, position, eventType)
	list := make([]Outcome, len(all))
	for i := 0; i < len(all) && err == nil; i++ {
		list[i] = Outcome{Outcome: all[i], Is: unparked[all[i].State]}
		err = list[i].refine(ctx, q, eventID)
	}
	return list, err
}

// refine reads what a consumer.Outcome leaves open: why the event was skipped, or whether it has failed.
func (o *Outcome) refine(ctx context.Context, q store.Querier, eventID string) error {
	switch {
	case o.Is == Skipped:
		return q.QueryRowContext(ctx, `SELECT `+isFiltered+`, `+isOvertaken+` FROM (SELECT ?2 AS event_id) o`, o.Name, eventID).Scan(&o.Filtered, &o.Overtaken)
	case o.Parked == nil:
		return nil
	case o.Parked.State == parked.Dead:
		o.Is = Dead
		return nil
	}
	return q.QueryRowContext(ctx, `SELECT iif(EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ? AND event_id = ? AND failing_since > 0), ?, ?)`,
		o.Name, eventID, Failing, Waiting).Scan(&o.Is)
}

// Conditions on the event o of the log, for consumer ?1.
const (
	isFiltered  = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id AND applied_at = 0) > 0`
	isOvertaken = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id AND applied_at = ` + parked.Overtaken + `) > 0`
	wasNotSent  = `(` + isFiltered + ` OR ` + isOvertaken + `)`
	inSkip      = `(s.type IN ('', o.type) OR o.type GLOB s.type) AND o.position > s.after_position AND o.position <= s.through_position`

	// WasHandled holds if a handler has succeeded for the event, as far as the inbox remembers.
	WasHandled = parked.InInbox + ` AND NOT ` + parked.IsDiscarded
	// IsDead holds if the event is dead.
	IsDead = `EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id AND ` + parked.IsDead + `)`
)

// Conditions that also need the consumer's row c, which fromLog provides.
var (
	takes = stored.Gets("o", "c.types")
	// isUnread holds for a waiting event that has no parked row.
	isUnread = `o.position > c.position AND ` + takes + ` AND NOT ` + parked.IsPassed
	// wasOffered holds for an event that was delivered, skipped by when, or overtaken. An inbox row proves
	// that, also after the cursor and inside a skipped range.
	wasOffered = `o.position > c.start_position AND o.position <= max(c.position, c.ahead_through) AND ` + takes + `
		AND (` + WasHandled + ` OR o.position <= c.position AND NOT ` + parked.IsPassed + `
			AND NOT EXISTS (SELECT 1 FROM outlog_skips s WHERE s.consumer = ?1 AND ` + inSkip + `))`
)

const fromLog = ` FROM outlog_consumers c CROSS JOIN outbox o WHERE c.name = ?1 AND `

func instant(micros int64) time.Time { return time.UnixMicro(micros).UTC() }

// optional converts a column of microseconds; NULL becomes nil.
func optional(micros sql.Null[int64]) *time.Time {
	if !micros.Valid {
		return nil
	}
	return new(instant(micros.V))
}

func scanOne[T any](rows *sql.Rows, v *T) error { return rows.Scan(v) }
