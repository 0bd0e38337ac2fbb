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
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// State is one of the manual's states of a delivery.
type State string

// The states of a delivery.
const (
	Waiting   State = "waiting"   // it has not failed: it is not tried yet, or its first attempt is running
	Failing   State = "failing"   // an attempt failed, and another is planned or running
	Dead      State = "dead"      // no further attempt is planned
	Delivered State = "delivered" // an attempt succeeded
	Skipped   State = "skipped"   // by the target's when, by a reset, or because it is superseded
	GivenUp   State = "given up"  // an operator has discarded it
	// NotSubscribed says that there is no delivery, because the event is not meant for the consumer.
	NotSubscribed State = "not subscribed"
)

// IsOpen reports whether an attempt is planned or running.
func (s State) IsOpen() bool { return s == Waiting || s == Failing }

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
	Facts
}

// Outcomes returns the state of an event at each consumer, by name. It leaves out the facts that depend on
// the time or on other processes.
func Outcomes(ctx context.Context, q store.Querier, eventID string, position int64, eventType string) ([]Outcome, error) {
	all, err := consumer.Outcomes(ctx, q, eventID, position, eventType)
	if err != nil {
		return nil, err
	}
	list := make([]Outcome, len(all))
	for i, o := range all {
		list[i].Outcome = o
		if list[i].Facts, err = ReadFacts(ctx, q, o.Name, eventID, position, o.State); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// Conditions on the event o of the log, for consumer ?1.
const (
	isFiltered  = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id AND applied_at = 0) > 0`
	isOvertaken = `EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id = o.event_id AND applied_at = ` + parked.Overtaken + `) > 0`
	// isWithdrawn holds for a superseded event, unless it had been sent by then.
	isWithdrawn = `(` + parked.IsSuperseded + ` AND NOT ` + parked.WasAccepted + `)`
	wasNotSent  = `(` + isFiltered + ` OR ` + isOvertaken + ` OR ` + isWithdrawn + `)`
	inSkip      = `(s.type IN ('', o.type) OR o.type GLOB s.type) AND o.position > s.after_position AND o.position <= s.through_position`

	// WasHandled holds if a handler has succeeded for the event, as far as the inbox remembers.
	WasHandled = parked.InInbox + ` AND NOT ` + parked.IsDiscarded + ` AND NOT ` + isWithdrawn
	// IsDead holds if the event is dead.
	IsDead = `EXISTS (SELECT 1 FROM outlog_parked WHERE consumer = ?1 AND event_id = o.event_id AND ` + parked.IsDead + `)`
)

// Conditions that also need the consumer's row c, which fromLog provides.
var (
	takes = consumerstate.RoutesEvent("o", "c.types")
	// isUnread holds for a waiting event that has no parked row.
	isUnread = `o.position > c.position AND ` + takes + ` AND NOT ` + parked.IsFinishedOrParked
	// wasOffered holds for an event that was delivered, skipped by when, or overtaken. An inbox row proves
	// that, also after the cursor and inside a skipped range.
	wasOffered = `o.position > c.start_position AND o.position <= max(c.position, c.ahead_through) AND ` + takes + `
		AND (` + WasHandled + ` OR o.position <= c.position AND NOT ` + parked.IsFinishedOrParked + `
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
