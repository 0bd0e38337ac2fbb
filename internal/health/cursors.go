package health

import (
	"context"
	"fmt"
	"strings"
	"time"

	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// Cursors is the stored state of a log's relays and consumers.
type Cursors struct {
	Relay Relay `json:"relay"`
	// Upstream is the relay to headquarters, or nil if the log has none.
	Upstream  *Relay     `json:"upstream,omitempty"`
	Consumers []Consumer `json:"consumers"` // They are sorted by name.
}

// Relay is the stored state of a relay. In the database of a mirror it describes the mirror
// instead, which has no backlog.
type Relay struct {
	Mirror      bool   `json:"mirror,omitempty"`
	Position    int64  `json:"position"`
	StreamSeq   uint64 `json:"stream_seq"`
	Token       int64  `json:"token"` // The fencing token counts how often the database has changed owners.
	isRetired   bool
	publishedAt *time.Time
	delivery.Backlog
}

// Exists reports whether the relay or mirror is still in use. It is false once nothing publishes
// the log any more.
func (r *Relay) Exists() bool { return !r.isRetired }

// LastPublication returns when a relay last published an event, or nil if the log no longer knows that.
func LastPublication(r *Relay) *time.Time { return r.publishedAt }

// Consumer is the stored state of a consumer, with the counts of its backlog.
type Consumer struct {
	Name       string `json:"name"`
	Position   int64  `json:"position"`
	Generation int64  `json:"generation"`

	// Paused is true after a pause by an operator, or after the receiver has answered 410 Gone.
	Paused bool `json:"paused"`
	// PausedSince is nil if the consumer is not paused, or if the time is not known.
	PausedSince  *time.Time    `json:"paused_since"`
	PausedReason string        `json:"paused_reason"`
	PausedBy     parked.Pauser `json:"-"`
	// CopyOf is the path of the original, if the consumer was paused in a copy of a log.
	CopyOf    string `json:"-"`
	resumedAt *time.Time

	delivery.Backlog

	// StartPosition is the position after which the consumer began to read.
	StartPosition int64 `json:"start_position"`
	// Running is true if a live process runs the consumer.
	Running bool `json:"running"`
	// MayBeRenamed is true if it has been paused since its first start, as a possible rename.
	MayBeRenamed bool `json:"-"`
	// HasDoRoutes is true if it has external effects, as every target does.
	HasDoRoutes bool `json:"-"`
	// OnDead is "block" or "skip".
	OnDead string `json:"on_dead"`

	// These count the parked events by their state.
	Retrying  int64 `json:"retrying"`  // They wait for another attempt.
	Delayed   int64 `json:"delayed"`   // They wait for a program that knows their schema version.
	Blocked   int64 `json:"blocked"`   // They wait for an earlier event of their aggregate.
	Executing int64 `json:"executing"` // They are in flight.

	// Skipped has the ranges that a reset has passed, and those from before a type was added.
	Skipped []Range `json:"skipped"`
	// ResetPending is true if a reset was requested, and has not happened yet.
	ResetPending bool `json:"reset_pending"`
	// LastSuccess is when the consumer last delivered or applied an event, or nil if that is not
	// known.
	LastSuccess *time.Time `json:"last_success,omitempty"`
	// ThrottledRate is the requests per second to which the adaptive throttle has slowed the
	// consumer, or 0 if it is not throttled.
	ThrottledRate float64 `json:"pace_per_second,omitempty"`
	// ProbeFailure is the error of the last request while the circuit breaker is tripped, and otherwise "".
	ProbeFailure string `json:"-"`
	// Recent is nil unless the consumer is a target, and a command has counted its recent events.
	Recent *delivery.RecentCounts `json:"recent,omitempty"`
	// Tenants is nil unless the consumer has tenants, and ReadTenants was called.
	Tenants *TenantReport `json:"tenants,omitempty"`

	successes int64
	rates     parked.Rates

	scheduleFailures []delivery.ScheduleFailure
	isInAJob         bool // A parked run of a schedule is running.
}

// State returns "running", or a list of the reasons why the consumer is not running.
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

// Range is the positions above After, up to and including Through. If Type is set, the range covers
// only the events of that type.
type Range struct {
	After   int64  `json:"after"`
	Through int64  `json:"through"`
	Type    string `json:"type,omitempty"`
}

// ReadCursors reads cursors, pauses and parked events. It leaves out lags and skipped ranges, so
// its cost does not grow with the log. hasOwner says whether a live process owns the database.
func ReadCursors(ctx context.Context, q store.Querier, hasOwner bool) (Cursors, error) {
	var cursors Cursors
	if err := cursors.read(ctx, q, hasOwner); err != nil {
		return Cursors{}, fmt.Errorf("read cursors and parked events: %w", err)
	}
	return cursors, nil
}

func (c *Cursors) read(ctx context.Context, q store.Querier, hasOwner bool) error {
	relay, err := readRelay(ctx, q, `name IN ('main', 'mirror')`, parked.Relay, "outlog_publications")
	if err != nil {
		return err
	}
	if relay != nil {
		c.Relay = *relay
	}

	if c.Upstream, err = readRelay(ctx, q, `name = 'upstream'`, parked.Upstream, "outlog_upstream_publications"); err != nil {
		return err
	}
	if c.Consumers, err = readConsumers(ctx, q, hasOwner); err != nil {
		return err
	}
	return readScheduleFacts(ctx, q, c.Consumers)
}

// readRelay reads the relay whose row meets a condition, or returns nil if there is none. It
// prefers a mirror's row to the main relay's. queue is the name under which the relay parks events.
func readRelay(ctx context.Context, q store.Querier, condition, queue, publications string) (*Relay, error) {
	query := `
		SELECT name = 'mirror' AS mirror, position, stream_seq, max(token, 0), token < 0 AS is_retired, event_id
		FROM outlog_relay
		WHERE ` + condition + `
		ORDER BY mirror DESC`

	var r Relay
	var lastEventID string
	row := q.QueryRowContext(ctx, query)
	found, err := store.Found(row, &r.Mirror, &r.Position, &r.StreamSeq, &r.Token, &r.isRetired, &lastEventID)
	if err != nil {
		return nil, err
	}
	if !found {
		return nil, nil
	}

	// The last event may be a late one, far below the cursor.
	var publishedAt int64
	row = q.QueryRowContext(ctx, `
		SELECT published_at FROM `+publications+`
		WHERE first_position <= (SELECT position FROM outbox WHERE event_id = ?)
		ORDER BY first_position DESC LIMIT 1`, lastEventID)
	if found, err = store.Found(row, &publishedAt); err != nil {
		return nil, err
	}
	if found {
		r.publishedAt = new(time.UnixMicro(publishedAt).UTC())
	}

	_, err = r.ReadParked(ctx, q, queue)
	return &r, err
}

// readConsumers reads all consumers, ordered by name.
func readConsumers(ctx context.Context, q store.Querier, hasOwner bool) ([]Consumer, error) {
	stored, err := consumerstate.ReadAll(ctx, q)
	if err != nil {
		return nil, err
	}

	consumers := make([]Consumer, len(stored))
	for i, s := range stored {
		c := &consumers[i]
		c.Name = s.Name
		c.Position = s.Cursor
		c.StartPosition = s.Start
		c.Generation = s.Generation
		c.Paused = s.IsPaused
		c.PausedSince = NullTime(s.PausedAt)
		c.PausedReason = s.Pause.Reason
		c.PausedBy = s.Pause.By
		c.CopyOf = s.Pause.CopyOf
		c.resumedAt = NullTime(s.ResumedAt)
		c.Running = s.IsRunning && hasOwner // A killed process leaves the column set.
		c.OnDead = s.OnDead
		c.HasDoRoutes = s.IsResendable || s.ApplyTypes != ""
		c.MayBeRenamed = s.IsWaiting
		c.ResetPending = s.HasPendingReset
	}

	for i := range consumers {
		if err := consumers[i].readBacklogAndProgress(ctx, q); err != nil {
			return nil, fmt.Errorf("consumer %s: %w", consumers[i].Name, err)
		}
	}
	return consumers, nil
}

// readBacklogAndProgress adds the counts of a consumer's parked events, its last success and its
// send rate to c.
func (c *Consumer) readBacklogAndProgress(ctx context.Context, q store.Querier) error {
	counts, err := c.ReadParked(ctx, q, c.Name)
	if err != nil {
		return err
	}
	c.Retrying = counts[parked.Retrying]
	c.Delayed = counts[parked.Delayed]
	c.Blocked = counts[parked.Blocked]
	c.Executing = counts[parked.Running]
	c.IsInterrupted = c.Executing > 0 && !c.Running

	progress, err := parked.ReadProgress(ctx, q, c.Name)
	if err != nil {
		return err
	}
	c.LastSuccess = timeOrNil(progress.SucceededAt)
	c.successes = progress.Done
	c.rates = progress.Rates
	if c.Running {
		c.ThrottledRate = throttledRate(progress, time.Now())
	}
	if progress.Last.Failed && !progress.NextProbeAt.IsZero() {
		c.ProbeFailure = progress.Last.Answer
	}
	return nil
}

// ReadTimers counts the delayed events of the relay and of each consumer, and returns the number of those that none
// takes.
func (c *Cursors) ReadTimers(ctx context.Context, q store.Querier) (untaken int64, err error) {
	var rest delivery.Backlog
	backlogs := map[string]*delivery.Backlog{delivery.NoConsumer: &rest}
	if c.Relay.Exists() {
		backlogs = map[string]*delivery.Backlog{parked.Relay: &c.Relay.Backlog}
	}
	for i := range c.Consumers {
		backlogs[c.Consumers[i].Name] = &c.Consumers[i].Backlog
	}
	err = delivery.ReadTimers(ctx, q, backlogs)
	return rest.Scheduled, err
}
