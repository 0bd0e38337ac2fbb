package health

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"time"

	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/store"
)

// Cursors is the stored state of a log's relays and consumers.
type Cursors struct {
	Relay Relay `json:"relay"`
	// Upstream is the relay to headquarters, null if the log has none.
	Upstream  *Relay     `json:"upstream,omitempty"`
	Consumers []Consumer `json:"consumers"` // by name
}

// Relay is the stored state of a relay. In the database of a mirror it describes the mirror,
// and no event waits for it.
type Relay struct {
	Mirror    bool   `json:"mirror,omitempty"`
	Position  int64  `json:"position"`
	StreamSeq uint64 `json:"stream_seq"`
	Token     int64  `json:"token"` // how often the database has changed owners
	retired   bool   // nothing publishes the log any more
	delivery.Backlog
}

// Exists reports whether something brings log and stream together.
func (r *Relay) Exists() bool { return !r.retired }

// Consumer is all there is to know about a consumer.
type Consumer struct {
	Name       string `json:"name"`
	Position   int64  `json:"position"`
	Generation int64  `json:"generation"`
	Paused     bool   `json:"paused"` // by a person
	// PausedSince is null while it is not paused, or if that is not known.
	PausedSince  *time.Time `json:"paused_since"`
	PausedReason string     `json:"paused_reason"`
	delivery.Backlog
	StartPosition int64   `json:"start_position"` // events up to here are not its business
	Running       bool    `json:"running"`        // in a live program
	OnDead        string  `json:"on_dead"`        // block or skip
	Retrying      int64   `json:"retrying"`       // waiting for another attempt
	Delayed       int64   `json:"delayed"`        // waiting for their time, or for a program that knows their schema version
	Blocked       int64   `json:"blocked"`        // waiting for an earlier event of their aggregate
	Executing     int64   `json:"executing"`      // external effects under way
	Skipped       []Range `json:"skipped"`        // left out: by resets to a later position, and of types new to it
	ResetPending  bool    `json:"reset_pending"`  // a reset was asked for and is not done yet
	// LastSuccess is when it last delivered or applied an event, null if that is not known.
	LastSuccess *time.Time `json:"last_success,omitempty"`
	// Pace is the requests per second to which a limit of its receiver slows it, 0 if none does.
	Pace float64 `json:"pace_per_second,omitempty"`
	// Recent is nil unless it is a target, and a command has counted its recent events.
	Recent *delivery.Recent `json:"recent,omitempty"`

	done  int64 // successes, ever
	rates parked.Rates
}

// State returns "running", or the reasons why the consumer is not.
func (c *Consumer) State() string {
	var states []string
	if !c.Running {
		states = append(states, "stopped")
	}
	if c.Paused {
		states = append(states, "paused")
	}
	if c.ResetPending {
		states = append(states, "reset pending")
	}
	if len(states) == 0 {
		return "running"
	}
	return strings.Join(states, ", ")
}

// Range is the positions above After, up to Through; with a Type only the events
// of that.
type Range struct {
	After   int64  `json:"after"`
	Through int64  `json:"through"`
	Type    string `json:"type,omitempty"`
}

// ReadCursors reads cursors, pauses and parked events. It leaves out lags and skipped ranges,
// so its cost does not grow with the log. owned says that the database has a live owner.
func ReadCursors(ctx context.Context, q store.Querier, owned bool) (c Cursors, err error) {
	relay, err := readRelay(ctx, q, `name IN ('main', 'mirror')`, parked.Relay)
	if relay != nil {
		c.Relay = *relay
	}
	if err == nil {
		c.Upstream, err = readRelay(ctx, q, `name = 'upstream'`, parked.Upstream)
	}
	if err == nil {
		c.Consumers, err = readConsumers(ctx, q, owned)
	}
	if err != nil {
		return Cursors{}, fmt.Errorf("read cursors and parked events: %w", err)
	}
	return c, nil
}

// readRelay reads the relay whose row meets a condition, nil if there is none. A mirror's row
// takes the place of the main relay's.
func readRelay(ctx context.Context, q store.Querier, condition, queue string) (*Relay, error) {
	var r Relay
	found, err := store.Found(q.QueryRowContext(ctx, `SELECT name = 'mirror' AS mirror, position, stream_seq, max(token, 0), token < 0
		FROM outlog_relay WHERE `+condition+` ORDER BY mirror DESC`), &r.Mirror, &r.Position, &r.StreamSeq, &r.Token, &r.retired)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}
	_, err = r.ReadParked(ctx, q, queue)
	return &r, err
}

// readConsumers reads all consumers, ordered by name.
func readConsumers(ctx context.Context, q store.Querier, owned bool) ([]Consumer, error) {
	list, err := store.All(ctx, q, func(rows *sql.Rows, c *Consumer) error {
		var pausedAt sql.Null[int64]
		err := rows.Scan(&c.Name, &c.Position, &c.Generation, &c.Paused, &pausedAt, &c.PausedReason, &c.StartPosition, &c.Running, &c.OnDead, &c.ResetPending)
		c.PausedSince, c.Running = NullTime(pausedAt), c.Running && owned
		return err
	}, `SELECT name, position, generation, paused, nullif(paused_at, 0), paused_reason, start_position, running, on_dead,
			EXISTS (SELECT 1 FROM outlog_requests WHERE consumer = name AND done_at = 0)
		FROM outlog_consumers ORDER BY name`)
	for i := range list {
		c := &list[i]
		counts, err := c.ReadParked(ctx, q, c.Name)
		var p parked.Progress
		if err == nil {
			p, err = parked.ReadProgress(ctx, q, c.Name)
		}
		if err != nil {
			return nil, fmt.Errorf("consumer %s: %w", c.Name, err)
		}
		c.LastSuccess, c.done = timeOrNil(p.SucceededAt), p.Done
		c.rates = p.Rates
		if c.Running {
			c.Pace = paceOf(p, time.Now())
		}
		c.Retrying = counts[parked.Retrying]
		c.Delayed = counts[parked.Delayed]
		c.Blocked = counts[parked.Blocked]
		c.Executing = counts[parked.Running]
	}
	return list, err
}
