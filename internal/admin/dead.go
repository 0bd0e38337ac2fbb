package admin

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// DeadLetter is a delivery that is dead or waits for a retry, or an invalid row.
type DeadLetter struct {
	Consumer         string    `json:"consumer"` // "relay": it cannot be published; parked.InvalidRows: it is a row
	EventID          string    `json:"event_id"`
	Type             string    `json:"type"`
	AggregateType    string    `json:"aggregate_type"`
	AggregateID      string    `json:"aggregate_id"`
	AggregateVersion int64     `json:"aggregate_version"`
	Position         int64     `json:"position"` // 0 for a row
	Attempts         int       `json:"attempts"`
	Error            string    `json:"error"` // first line of the last error
	Fingerprint      string    `json:"fingerprint"`
	FailedAt         time.Time `json:"failed_at"`
	Waiting          int64     `json:"waiting"`            // later events of its aggregate that it blocks
	Retrying         bool      `json:"retrying,omitempty"` // it is not dead
}

const selectWaiting = `(SELECT count(*) FROM outlog_parked b WHERE b.consumer = k.consumer AND b.aggregate_type = k.aggregate_type
	AND b.aggregate_id = k.aggregate_id AND b.position > k.position AND b.state = 'blocked')`

// ListDead returns the dead letters of a consumer ("" for those of all, and invalid rows), by
// consumer and position, at most limit of them (0: all). Errors:
// consumer.ErrUnknown, or the store's.
func ListDead(ctx context.Context, db *store.DB, consumer string, limit int) ([]DeadLetter, error) {
	return ListFailed(ctx, db, consumer, Dead, limit)
}

// ListFailed is ListDead for the deliveries in some states.
func ListFailed(ctx context.Context, db *store.DB, consumer string, states States, limit int) ([]DeadLetter, error) {
	s := Selector{Consumer: consumer, States: states}
	list, condition, err := s.rowsAndCondition(ctx, db)
	if err != nil {
		return nil, err
	}
	if limit <= 0 {
		limit = math.MaxInt32
	}
	events, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, d *DeadLetter) error {
		var at int64
		err := rows.Scan(&d.Consumer, &d.EventID, &d.Type, &d.AggregateType, &d.AggregateID, &d.AggregateVersion, &d.Position,
			&d.Attempts, &d.Error, &d.Fingerprint, &at, &d.Waiting, &d.Retrying)
		d.Error, d.FailedAt = retry.FirstLine(d.Error), instant(at)
		return err
	}, `SELECT k.consumer, k.event_id, coalesce(o.type, ''), k.aggregate_type, k.aggregate_id, coalesce(o.aggregate_version, 0), k.position,
			k.attempts, k.last_error, k.fingerprint, k.failed_at, `+selectWaiting+`, k.state <> 'dead'
		FROM (SELECT * FROM outlog_parked WHERE `+s.where()+` AND `+condition+` ORDER BY consumer, position LIMIT ?4) k
		LEFT JOIN outbox o ON o.position = k.position ORDER BY k.consumer, k.position`, append(s.args(), limit)...)
	if err != nil {
		return nil, fmt.Errorf("list dead letters: %w", err)
	}
	list = append(events, list...)
	return list[:min(limit, len(list))], nil
}

// rowsAndCondition returns the selected invalid rows as dead letters, and the condition for the
// selected states.
func (s Selector) rowsAndCondition(ctx context.Context, db *store.DB) (list []DeadLetter, condition string, err error) {
	if err := checkPlace(ctx, db.Reader(), s.Consumer); err != nil {
		return nil, "", err
	}
	if s.States&Dead != 0 {
		rows, err := s.invalidRows(ctx, db)
		if err != nil {
			return nil, "", err
		}
		for _, h := range rows {
			list = append(list, DeadLetter{Consumer: parked.InvalidRows, EventID: h.EventID, Type: h.Type, AggregateType: h.AggregateType, AggregateID: h.AggregateID,
				Error: retry.FirstLine(h.Reason), Fingerprint: retry.Fingerprint(0, h.Reason), FailedAt: h.HeldAt, Waiting: h.Waiting})
		}
	}
	condition, err = s.condition(ctx, db.Reader())
	return list, condition, err
}

// checkPlace returns an error for an unknown consumer; "" means all. An empty list for a
// misspelt name would look like success.
func checkPlace(ctx context.Context, q store.Querier, name string) error {
	if name == "" || parked.IsRelay(name) || name == parked.InvalidRows {
		return nil
	}
	return CheckKnown(ctx, q, name)
}

// DeadGroup holds the dead letters of one consumer whose errors differ only in
// numbers and names.
type DeadGroup struct {
	Consumer      string    `json:"consumer"`
	Fingerprint   string    `json:"fingerprint"`
	Count         int64     `json:"count"`
	First         time.Time `json:"first"` // when the earliest of them died
	Last          time.Time `json:"last"`
	SampleEventID string    `json:"sample_event_id"` // the last of them
	SampleError   string    `json:"sample_error"`    // its first line
	Answer        string    `json:"-"`               // its whole error
}

// GroupDead returns the groups of dead letters of a consumer ("" for those of all, and
// invalid rows), by consumer, the largest first. Errors: as ListDead.
func GroupDead(ctx context.Context, db *store.DB, consumer string) ([]DeadGroup, error) {
	return GroupFailed(ctx, db, consumer, Dead)
}

// GroupFailed is GroupDead for the deliveries in some states.
func GroupFailed(ctx context.Context, db *store.DB, consumer string, states States) ([]DeadGroup, error) {
	s := Selector{Consumer: consumer, States: states}
	rows, condition, err := s.rowsAndCondition(ctx, db)
	if err != nil {
		return nil, err
	}
	list, err := store.All(ctx, db.Reader(), func(rows *sql.Rows, g *DeadGroup) error {
		var first, last int64
		err := rows.Scan(&g.Consumer, &g.Fingerprint, &g.Count, &first, &last, &g.SampleEventID, &g.Answer)
		g.First, g.Last, g.SampleError = instant(first), instant(last), retry.FirstLine(g.Answer)
		return err
	}, `SELECT k.consumer, k.fingerprint, g.n, g.first, g.last, k.event_id, k.last_error
		FROM (SELECT consumer, fingerprint, count(*) AS n, min(failed_at) AS first, max(failed_at) AS last, max(failed_at || event_id) AS newest
		        FROM outlog_parked WHERE `+s.where()+` AND `+condition+` GROUP BY consumer, fingerprint) g
		JOIN outlog_parked k ON k.consumer = g.consumer AND k.event_id = substr(g.newest, -26)
		ORDER BY k.consumer, g.n DESC, k.fingerprint`, s.args()...)
	if err != nil {
		return nil, fmt.Errorf("group dead letters: %w", err)
	}
	at := map[string]int{} // fingerprint of a row → its group
	for _, r := range rows {
		if _, known := at[r.Fingerprint]; !known {
			at[r.Fingerprint], list = len(list), append(list, DeadGroup{Consumer: r.Consumer, Fingerprint: r.Fingerprint, First: r.FailedAt})
		}
		g := &list[at[r.Fingerprint]]
		g.Count, g.Last, g.SampleEventID, g.SampleError, g.Answer = g.Count+1, r.FailedAt, r.EventID, r.Error, r.Error
	}
	return list, nil
}

// Parked is one event and everything that happened to it where it failed.
type Parked struct {
	document.Event
	Places []Place `json:"places"` // by consumer
}

// Place is a consumer, or the relay, at which an event failed.
type Place struct {
	Consumer    string    `json:"consumer"`
	State       string    `json:"state"`    // dead, retrying, blocked, running; "" when it is no longer parked
	Attempts    int       `json:"attempts"` // since it was parked or last redriven
	Fingerprint string    `json:"fingerprint,omitempty"`
	History     []Attempt `json:"history"` // the oldest first
	Waiting     int64     `json:"waiting"` // how many events it blocks
	Blocked     []Blocked `json:"behind"`  // the first MaxBlocked of them, in order
}

// MaxBlocked is how many waiting events ShowParked names.
const MaxBlocked = 100

// Attempt is one entry of an event's history at a place.
type Attempt struct {
	At           time.Time `json:"at"`
	Attempt      int       `json:"attempt"`          // from 1; for outcomes other than failed, the number of attempts so far
	Outcome      string    `json:"outcome"`          // failed, redriven, retried, resent, discarded, reset; in Fate.Responses delivered, postponed
	Error        string    `json:"error,omitempty"`  // or the response, or the operator's reason
	Status       int       `json:"status,omitempty"` // HTTP or exit status
	Milliseconds float64   `json:"duration_ms,omitempty"`
	User         string    `json:"user,omitempty"` // the operator
	Stack        string    `json:"stack,omitempty"`
	// Corrected is the payload that the consumer got from then on, null if a redrive did
	// not correct it.
	Corrected *document.Body `json:"corrected,omitempty"`
}

// Blocked is an event that waits for an earlier one of its aggregate.
type Blocked struct {
	EventID          string `json:"event_id"`
	Type             string `json:"type"`
	AggregateVersion int64  `json:"aggregate_version"`
	Position         int64  `json:"position"`
}

// ShowParked returns an event that is or was parked, with its history at each
// consumer, or at one. Errors: outbox.ErrNotFound, ErrNotFound.
func ShowParked(ctx context.Context, db *store.DB, eventID, consumer string) (p Parked, err error) {
	err = inSnapshot(ctx, db, func(q store.Querier) error {
		r, err := outbox.GetFrom(ctx, q, eventID)
		if err != nil {
			return err
		}
		p.Event = document.NewEvent(&r, true)
		p.Places, err = places(ctx, q, &r, consumer)
		if err == nil && len(p.Places) == 0 {
			err = fmt.Errorf("%w: %s is not parked and never failed; `outlog dead list` shows those that are dead", ErrNotFound, eventID)
		}
		return err
	})
	return p, err
}

func places(ctx context.Context, q store.Querier, r *outbox.Record, consumer string) ([]Place, error) {
	list, err := store.All(ctx, q, func(rows *sql.Rows, p *Place) error {
		return rows.Scan(&p.Consumer, &p.State, &p.Attempts, &p.Fingerprint)
	}, `SELECT p.consumer, coalesce(k.state, ''), coalesce(k.attempts, 0), coalesce(k.fingerprint, '')
		FROM (SELECT name AS consumer FROM outlog_consumers UNION VALUES ('relay'), ('relay:upstream')
		      UNION SELECT consumer FROM outlog_attempts WHERE event_id = ?1) p
		LEFT JOIN outlog_parked k ON k.consumer = p.consumer AND k.event_id = ?1
		WHERE (?2 = '' OR p.consumer = ?2) AND (k.event_id IS NOT NULL
		   OR EXISTS (SELECT 1 FROM outlog_attempts h WHERE h.consumer = p.consumer AND h.event_id = ?1)) ORDER BY p.consumer`, r.EventID, consumer)
	if err != nil {
		return nil, err
	}
	for i := range list {
		p := &list[i]
		if p.History, err = history(ctx, q, p.Consumer, r.EventID); err != nil {
			return nil, err
		}
		if p.State == "" {
			p.Blocked = []Blocked{}
			continue
		}
		if p.Waiting, p.Blocked, err = blockedBy(ctx, q, p.Consumer, r); err != nil {
			return nil, err
		}
	}
	return list, nil
}

// selectHistory also reads a database that an older version made, whose outlog_attempts has
// fewer columns: then those names stand for the values of the outer query.
const selectHistory = `SELECT at, attempt, outcome, error, stack, corrected, corrected IS NOT NULL, code, took / 1000.0, who FROM (
	SELECT a.id, at, attempt, outcome, error, stack, (SELECT payload FROM outlog_attempts WHERE id = a.id) AS corrected,
	       (SELECT status FROM outlog_attempts WHERE id = a.id) AS code, (SELECT duration_us FROM outlog_attempts WHERE id = a.id) AS took,
	       (SELECT actor FROM outlog_attempts WHERE id = a.id) AS who
	  FROM (SELECT NULL AS payload, 0 AS status, 0 AS duration_us, '' AS actor) CROSS JOIN outlog_attempts a WHERE consumer = ? AND event_id = ?) ORDER BY id`

func history(ctx context.Context, q store.Querier, consumer, eventID string) ([]Attempt, error) {
	return store.All(ctx, q, func(rows *sql.Rows, a *Attempt) error {
		var at int64
		var corrected bool
		var payload []byte
		err := rows.Scan(&at, &a.Attempt, &a.Outcome, &a.Error, &a.Stack, &payload, &corrected, &a.Status, &a.Milliseconds, &a.User)
		if a.At = instant(at); corrected {
			body := document.NewBody(payload)
			a.Corrected = &body
		}
		return err
	}, selectHistory, consumer, eventID)
}

// blockedBy returns how many events r blocks, and the first of them.
func blockedBy(ctx context.Context, q store.Querier, consumer string, r *outbox.Record) (n int64, list []Blocked, err error) {
	const blocked = ` FROM outlog_parked k LEFT JOIN outbox o ON o.position = k.position WHERE k.consumer = ?1
		AND k.aggregate_type = ?2 AND k.aggregate_id = ?3 AND k.position > ?4 AND k.state = 'blocked'`
	err = q.QueryRowContext(ctx, `SELECT count(*)`+blocked, consumer, r.AggregateType, r.AggregateID, r.Position).Scan(&n)
	if err != nil {
		return 0, nil, err
	}
	list, err = store.All(ctx, q, func(rows *sql.Rows, b *Blocked) error {
		return rows.Scan(&b.EventID, &b.Type, &b.AggregateVersion, &b.Position)
	}, `SELECT k.event_id, coalesce(o.type, ''), coalesce(o.aggregate_version, 0), k.position`+blocked+` ORDER BY k.position LIMIT ?5`,
		consumer, r.AggregateType, r.AggregateID, r.Position, MaxBlocked)
	return n, list, err
}

func instant(micros int64) time.Time { return time.UnixMicro(micros).UTC() }
