package admin

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/outbox"
	"outlog/store"
)

// DeadLetter is a delivery that is dead or waits for a retry, or an invalid row.
type DeadLetter = delivery.DeadLetter

// ListDead returns up to limit dead letters of a consumer, sorted by consumer and position. An
// empty consumer selects all consumers and the invalid rows. A limit of 0 means no limit.
//
// Errors: consumer.ErrUnknown, or the store's.
func ListDead(ctx context.Context, db *store.DB, consumer string, limit int) ([]DeadLetter, error) {
	return ListFailed(ctx, db, consumer, Dead, limit)
}

// ListFailed is like ListDead, but returns the deliveries in the given states.
func ListFailed(ctx context.Context, db *store.DB, consumer string, states States, limit int) ([]DeadLetter, error) {
	s := Selector{Consumer: consumer, States: states}
	list, err := s.rowsAndFailures(ctx, db)
	if err != nil {
		return nil, err
	}

	if limit <= 0 {
		limit = math.MaxInt32
	}
	events, err := s.failures().List(ctx, private.Reader(db), limit)
	if err != nil {
		return nil, fmt.Errorf("list dead letters: %w", err)
	}

	list = append(events, list...)
	return list[:min(limit, len(list))], nil
}

// rowsAsDeadLetters returns the selected invalid rows. It fails if the consumer is unknown.
func (s Selector) rowsAndFailures(ctx context.Context, db *store.DB) ([]DeadLetter, error) {
	if err := checkPlace(ctx, private.Reader(db), s.Consumer); err != nil {
		return nil, err
	}
	if !s.States.hasAny(Dead) {
		return nil, nil
	}

	rows, err := s.invalidRows(ctx, db)
	if err != nil {
		return nil, err
	}

	var letters []DeadLetter
	for _, row := range rows {
		letters = append(letters, DeadLetter{
			Consumer:      parked.InvalidRows,
			EventID:       row.EventID,
			Type:          row.Type,
			AggregateType: row.AggregateType,
			AggregateID:   row.AggregateID,
			Error:         retry.FirstLine(row.Reason),
			Fingerprint:   retry.Fingerprint(0, row.Reason),
			FailedAt:      row.HeldAt,
			Waiting:       row.Waiting,
		})
	}
	return letters, nil
}

// checkConsumerFilter returns an error unless name is empty, or names a known consumer, a relay
// or the invalid rows. Without this check, the empty list for a misspelt name would look like
// success.
func checkPlace(ctx context.Context, q store.Querier, name string) error {
	if name == "" || parked.IsRelay(name) || name == parked.InvalidRows {
		return nil
	}
	return CheckKnown(ctx, q, name)
}

// DeadGroup holds the dead letters of one consumer that have the same error.
type DeadGroup = delivery.DeadGroup

// GroupFailed groups a consumer's deliveries in the given states by their error. The groups are
// sorted by consumer, and then by size, largest first. For an empty consumer and for the errors,
// see ListDead.
func GroupFailed(ctx context.Context, db *store.DB, consumer string, states States) ([]DeadGroup, error) {
	return Selector{Consumer: consumer, States: states}.Groups(ctx, db)
}

// Groups is like GroupFailed, but groups the selected deliveries and rows.
func (s Selector) Groups(ctx context.Context, db *store.DB) ([]DeadGroup, error) {
	rows, err := s.rowsAndFailures(ctx, db)
	if err != nil {
		return nil, err
	}
	list, err := s.failures().Groups(ctx, private.Reader(db))
	if err != nil {
		return nil, fmt.Errorf("group dead letters: %w", err)
	}

	// Group the invalid rows by fingerprint too.
	at := map[string]int{}
	labels := map[string]*parked.Label{}
	for _, r := range rows {
		if _, known := at[r.Fingerprint]; !known {
			at[r.Fingerprint] = len(list)
			labels[r.Fingerprint] = &parked.Label{}
			list = append(list, DeadGroup{Consumer: r.Consumer, Fingerprint: r.Fingerprint, First: r.FailedAt})
		}

		g := &list[at[r.Fingerprint]]
		labels[r.Fingerprint].Add(r.Error)
		g.Label = labels[r.Fingerprint].String()
		g.Count++
		g.Last = r.FailedAt
		g.SampleEventID = r.EventID
		g.SampleError = r.Error
		g.FullError = r.Error
	}
	return list, nil
}

// ParkedEvent is an event that is or was parked, with its history at each consumer where it
// failed.
type Parked struct {
	document.Event
	Places []Place `json:"places"` // sorted by consumer
}

// ConsumerEntry is the state and history of an event at one consumer or relay where it failed.
type Place struct {
	Consumer string `json:"consumer"`

	// State is dead, retrying, blocked or running. It is empty if the event is no longer parked.
	State string `json:"state"`

	// Attempts counts the attempts since the event was parked or last redriven.
	Attempts    int       `json:"attempts"`
	Fingerprint string    `json:"fingerprint,omitempty"`
	History     []Attempt `json:"history"` // oldest first

	// Waiting counts the events that this event blocks. Blocked lists the first MaxBlocked.
	Waiting int64     `json:"waiting"`
	Blocked []Blocked `json:"behind"`
}

// MaxBlocked limits the blocked events that ShowParked lists for each consumer.
const MaxBlocked = 100

// Attempt is one entry in the history of a delivery: an attempt, or an operator's action.
type Attempt struct {
	At time.Time `json:"at"`

	// Attempt is the 1-based number of a failed attempt. For other outcomes it is the number of
	// attempts so far.
	Attempt int `json:"attempt"`

	// Outcome is failed, redriven, retried, resent, discarded or reset. In DeliveryDetail.Responses
	// it is delivered or postponed.
	Outcome string `json:"outcome"`

	// Error holds the error, the response or the operator's reason, depending on Outcome.
	Error        string  `json:"error,omitempty"`
	Request      string  `json:"request,omitempty"` // method and URL, with secrets masked
	Status       int     `json:"status,omitempty"`  // HTTP or exit status
	Milliseconds float64 `json:"duration_ms,omitempty"`
	User         string  `json:"user,omitempty"` // the operator
	Stack        string  `json:"stack,omitempty"`

	// Corrected is the payload that the consumer got from then on. It is nil unless this entry is a
	// redrive that corrected the payload.
	Corrected *document.Body `json:"corrected,omitempty"`
}

// BlockedEvent is an event that waits for an earlier event of its aggregate.
type Blocked = delivery.BlockedEvent

// ShowParked returns an event that is or was parked, with its history at the given consumer, or
// at all consumers if consumer is empty.
//
// Errors: outbox.ErrNotFound, ErrNotFound.
func ShowParked(ctx context.Context, db *store.DB, eventID, consumer string) (p Parked, err error) {
	err = inSnapshot(ctx, db, func(q store.Querier) error {
		r, err := outbox.GetFrom(ctx, q, eventID)
		if err != nil {
			return err
		}

		p.Event = document.NewEvent(&r, true)
		p.Places, err = places(ctx, q, &r, consumer)
		if err != nil {
			return err
		}
		if len(p.Places) == 0 {
			return fmt.Errorf("%w: %s has never failed; `outlog deliveries` lists those that have", ErrNotFound, eventID)
		}
		return nil
	})
	return p, err
}

func places(ctx context.Context, q store.Querier, r *outbox.Record, consumer string) ([]Place, error) {
	found, err := delivery.ConsumerEntries(ctx, q, r.EventID, consumer)
	if err != nil {
		return nil, err
	}

	list := make([]Place, len(found))
	for i, at := range found {
		list[i] = Place{
			Consumer:    at.Consumer,
			State:       at.State,
			Attempts:    at.Attempts,
			Fingerprint: at.Fingerprint,
		}
		p := &list[i]
		if p.History, err = history(ctx, q, p.Consumer, r.EventID); err != nil {
			return nil, err
		}

		if p.State == "" {
			p.Blocked = []Blocked{}
			continue
		}
		p.Waiting, p.Blocked, err = delivery.BlockedBy(ctx, q, p.Consumer, r, MaxBlocked)
		if err != nil {
			return nil, err
		}
	}
	return list, nil
}

const selectHistory = `
	SELECT at, attempt, outcome, error, stack, payload, payload IS NOT NULL,
		status, duration_us / 1000.0, actor, request
	FROM outlog_attempts
	WHERE consumer = ? AND event_id = ?
	ORDER BY id`

func history(ctx context.Context, q store.Querier, consumer, eventID string) ([]Attempt, error) {
	return store.All(ctx, q, func(rows *sql.Rows, a *Attempt) error {
		var at int64
		var corrected bool
		var payload []byte
		err := rows.Scan(&at, &a.Attempt, &a.Outcome, &a.Error, &a.Stack, &payload, &corrected,
			&a.Status, &a.Milliseconds, &a.User, &a.Request)

		a.At = instant(at)
		if corrected {
			body := document.NewBody(payload)
			a.Corrected = &body
		}
		return err
	}, selectHistory, consumer, eventID)
}

func instant(micros int64) time.Time { return time.UnixMicro(micros).UTC() }
