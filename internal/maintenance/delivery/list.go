package delivery

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// ErrUnknownState is returned for a state that cannot be listed.
var ErrUnknownState = errors.New("unknown state")

// Delivery is one event for one consumer.
type Delivery struct {
	EventRef
	Consumer string
	Status
	Facts    Facts // Status is derived from these.
	Attempts int

	// StatusCode is the HTTP or exit status of the last response, or 0 if there is none.
	StatusCode int
	Duration   time.Duration
	// Response is the last response or error, or the reason why the event waits.
	Response      string
	LastAttemptAt *time.Time
	NextAttemptAt *time.Time // It is nil unless an attempt is scheduled.

	sortKey int64 // It orders deliveries of the same state across consumers.
	headers string
}

// Summary returns Response as one line.
func (d Delivery) Summary() string {
	if d.State == Delivered {
		// parked.Summary expects outlog's own description in the first line. A success has none.
		return parked.Summary("\n" + d.Response)
	}
	return parked.Summary(d.Response)
}

// Page selects a page of one consumer's deliveries.
type Page struct {
	Consumer    string
	State       State
	Fingerprint string // If set, it selects the failing or dead deliveries with that error.
	Filter
	Offset, Limit int
}

// The queries of a Page have these parameters: ?1 is the consumer, ?2 the fingerprint, ?3 the
// limit, ?4 the offset, and ?5 to ?10 the Filter. They all return the columns that scanDelivery
// reads.
const (
	eventColumns = `o.event_id, o.position, o.type, o.aggregate_type, o.aggregate_id, o.aggregate_version,
		o.created_at, o.headers`

	parkedColumns = eventColumns + `, ` + parkedRowColumns + `,
		k.attempts, k.status, k.duration_us, k.last_error, nullif(k.failed_at, 0),
		iif(k.failing_since > 0, k.failing_since, o.position)`

	// notParkedColumns replaces parkedRowColumns for an event that is not parked.
	notParkedColumns = `, '', 0, 0, 0, 0, 0, NULL, 0`

	limitToPage = ` LIMIT ?3 OFFSET ?4`
)

// selectParkedWhere returns a query for a Page's parked events that meet a condition. ?1 is the
// consumer, and ?2 is the fingerprint of an error, or empty for any.
func selectParkedWhere(condition string) string {
	return `
		SELECT ` + parkedColumns + `
		FROM outlog_parked k
		CROSS JOIN outbox o ON o.position = k.position
		WHERE k.consumer = ?1
			AND (?2 = '' OR k.fingerprint = ?2)
			AND ` + matchesFilterSQL("k.status") + `
			AND ` + condition
}

// selectWaitingPage returns the query for waiting deliveries. It merges the unread events with the
// parked events that have not failed, and reads only enough of each kind to fill the page.
func selectWaitingPage() string {
	const limitToEndOfPage = ` LIMIT ?3 + ?4` // These are the page's limit and offset.

	var parts []string
	for _, state := range []parked.State{parked.Running, parked.Retrying, parked.Blocked, parked.Delayed} {
		selectParked := selectParkedWhere(`k.state = '` + string(state) + `' AND k.failing_since = 0`)
		parts = append(parts, `SELECT * FROM (`+selectParked+` ORDER BY k.position`+limitToEndOfPage+`)`)
	}

	// An unread event has had no attempt, so constants stand in for those columns.
	const noAttemptColumns, noStatusCode = `, 0, 0, 0, '', NULL`, `0`
	selectUnread := `SELECT ` + eventColumns + notParkedColumns + noAttemptColumns + `, o.position AS sort_key` +
		fromConsumerAndLogWhere + isUnreadSQL + ` AND NOT ` + parked.IsSuperseded + ` AND ` + matchesFilterSQL(noStatusCode)
	parts = append(parts, `SELECT * FROM (`+selectUnread+` ORDER BY o.position`+limitToEndOfPage+`)`)

	const orderByPosition = ` ORDER BY 2`
	return strings.Join(parts, ` UNION ALL `) + orderByPosition + limitToPage
}

// pageQueries has the query for each state. No query reads more rows than its page needs, apart
// from events of other types.
var pageQueries = map[State]string{
	Dead:    selectParkedWhere(`k.state = 'dead'`) + ` ORDER BY k.position` + limitToPage,
	Failing: selectParkedWhere(`k.failing_since > 0`) + ` ORDER BY k.failing_since` + limitToPage,
	Waiting: selectWaitingPage(),
	Delivered: `
		SELECT ` + eventColumns + notParkedColumns + `, r.attempt, r.status, r.duration_us, r.answer, r.at, -r.at
		FROM outlog_responses r
		CROSS JOIN outbox o ON o.position = r.position
		WHERE r.consumer = ?1 AND r.failed = 0 AND ?2 = '' AND ` + matchesFilterSQL("r.status") + `
		ORDER BY r.seq DESC` + limitToPage,
}

// selectDeliveredFromLog lists the delivered events of a consumer that does not store a response
// for each success. That is so if it applies events in the database, if an earlier version ran it,
// or if the log has many targets.
var selectDeliveredFromLog = `
	WITH r AS MATERIALIZED (
		SELECT position, attempt, status, duration_us, answer, max(at) AS at
		FROM outlog_responses
		WHERE consumer = ?1 AND failed = 0
		GROUP BY position)
	SELECT ` + eventColumns + notParkedColumns + `,
		coalesce(r.attempt, EXISTS (SELECT 1 FROM outlog_responses WHERE consumer = ?1 AND failed = 0)),
		coalesce(r.status, 0),
		coalesce(r.duration_us, 0),
		coalesce(r.answer, ''),
		coalesce(r.at, (SELECT applied_at FROM outlog_inbox i WHERE i.consumer = ?1 AND i.event_id = o.event_id)),
		-o.created_at
	FROM (
		SELECT ` + eventColumns + fromConsumerAndLogWhere + wasProcessedSQL + `
			AND ?2 = ''
			AND NOT ` + wasNotSentSQL + `
			AND ` + matchesFilterSQL("coalesce((SELECT status FROM r WHERE ?8 > 0 AND r.position = o.position), 0)") + `
		ORDER BY o.position DESC` + limitToPage + `) o
	LEFT JOIN r USING (position)
	ORDER BY o.position DESC`

// List returns the page: delivered events newest first, all others oldest first.
func (p Page) List(ctx context.Context, db *store.DB) ([]Delivery, error) {
	if _, ok := pageQueries[p.State]; !ok {
		return nil, fmt.Errorf("%w %q; use waiting, failing, dead or delivered", ErrUnknownState, p.State)
	}

	deliveries, err := p.read(ctx, db)
	if err != nil {
		return nil, fmt.Errorf("list %s deliveries: %w", p.State, err)
	}
	return deliveries, nil
}

// read returns the page's deliveries. The status of each is derived from its own row, and from the
// facts about its whole consumer, such as a pause.
func (p Page) read(ctx context.Context, db *store.DB) ([]Delivery, error) {
	query, err := p.chooseQuery(ctx, private.Reader(db))
	if err != nil {
		return nil, err
	}
	facts, err := readConsumerFacts(ctx, private.Reader(db), p.Consumer)
	if err != nil {
		return nil, err
	}
	facts.stateIfNotParked = p.State // The query returns only deliveries in this state.

	scan := func(rows *sql.Rows, d *Delivery) error {
		d.Consumer = p.Consumer
		d.Facts = facts
		return scanDelivery(rows, d, db.Now())
	}
	args := append([]any{p.Consumer, p.Fingerprint, p.Limit, p.Offset}, p.Filter.args()...)
	deliveries, err := store.All(ctx, private.Reader(db), scan, query, args...)
	if err != nil {
		return nil, err
	}

	if p.State == Waiting {
		for i := range deliveries {
			if err := deliveries[i].applyNotBefore(ctx, db); err != nil {
				return nil, err
			}
		}
	}
	return deliveries, nil
}

// chooseQuery returns the page's query. Delivered events are listed from the stored responses if
// the consumer stores one for each success, and otherwise from the log.
func (p Page) chooseQuery(ctx context.Context, q store.Querier) (string, error) {
	if p.State != Delivered {
		return pageQueries[p.State], nil
	}

	// A log with many targets stores only some responses.
	const query = `
		SELECT EXISTS (SELECT 1 FROM outlog_responses WHERE consumer = ? AND failed = 0)
			AND (SELECT count(*) FROM outlog_consumers) <= ?`
	var storesEachResponse bool
	if err := q.QueryRowContext(ctx, query, p.Consumer, parked.FewTargets).Scan(&storesEachResponse); err != nil {
		return "", err
	}

	if storesEachResponse {
		return pageQueries[Delivered], nil
	}
	return selectDeliveredFromLog, nil
}

// scanDelivery reads one row of a page's query into d, which already has its consumer's facts.
func scanDelivery(rows *sql.Rows, d *Delivery, now time.Time) error {
	var createdAt, durationMicros int64
	var lastAttemptAt sql.Null[int64]
	eventFields := []any{
		&d.EventID, &d.Position, &d.Type, &d.AggregateType, &d.AggregateID, &d.AggregateVersion,
		&createdAt, &d.headers,
	}
	attemptFields := []any{&d.Attempts, &d.StatusCode, &durationMicros, &d.Response, &lastAttemptAt, &d.sortKey}
	if err := rows.Scan(slices.Concat(eventFields, d.Facts.row.scanTargets(), attemptFields)...); err != nil {
		return err
	}

	d.CreatedAt = fromMicros(createdAt)
	d.Duration = time.Duration(durationMicros) * time.Microsecond
	d.LastAttemptAt = fromNullMicros(lastAttemptAt)
	d.NextAttemptAt = fromNullMicros(d.Facts.row.nextAttemptAt)
	d.Status = d.Facts.StatusAt(now)

	// A parked row keeps this text after the event has been unblocked.
	if d.Response == parked.BlockedReason && d.Reason != BehindEarlierEvent {
		d.Response = ""
	}
	return nil
}

// applyNotBefore updates the status of a waiting delivery whose event may be delayed or superseded.
func (d *Delivery) applyNotBefore(ctx context.Context, db *store.DB) error {
	event := outbox.Record{
		Position:   d.Position,
		EventID:    d.EventID,
		RawHeaders: d.headers,
		CreatedAt:  d.CreatedAt,
	}
	if err := d.Facts.AddDelay(ctx, private.Reader(db), d.Consumer, &event, db.Now()); err != nil {
		return err
	}

	d.Status = d.Facts.StatusAt(db.Now())
	return nil
}

// ListAcross is like List for several consumers and states, and ignores p.Consumer and p.State. The
// result is grouped by state, in the given order. It reads up to Offset+Limit deliveries for each
// combination, because the offset applies to the merged list.
func (p Page) ListAcross(ctx context.Context, db *store.DB, consumers []string, states []State) ([]Delivery, error) {
	end := p.Offset + p.Limit
	part := p
	part.Offset = 0
	part.Limit = end

	var merged []Delivery
	for _, state := range states {
		var sameState []Delivery
		for _, consumer := range consumers {
			part.State = state
			part.Consumer = consumer
			deliveries, err := part.List(ctx, db)
			if err != nil {
				return nil, err
			}
			sameState = append(sameState, deliveries...)
		}

		slices.SortStableFunc(sameState, func(a, b Delivery) int { return cmp.Compare(a.sortKey, b.sortKey) })
		merged = append(merged, sameState...)
	}
	return merged[min(p.Offset, len(merged)):min(end, len(merged))], nil
}

// ProcessedEvent is an event that a consumer has delivered, or has skipped for the reason Filtered
// or Overtaken.
type ProcessedEvent struct {
	Position int64
	Skipped  bool
}

// ListProcessed returns the events that a consumer has delivered or filtered out, which are those
// that can be resent. It covers start <= position < end, and the events that were appended between
// since and until, in Unix microseconds. Superseded events are left out: they are never sent again.
func ListProcessed(
	ctx context.Context, q store.Querier, name string, start, end, since, until int64,
) ([]ProcessedEvent, error) {
	query := `
		SELECT o.position, ` + wasNotSentSQL + ` AS skipped
		` + fromConsumerAndLogWhere + `o.position >= ?2 AND o.position < ?3
			AND o.created_at BETWEEN ?4 AND ?5
			AND ` + wasProcessedSQL + `
			AND NOT ` + parked.IsSuperseded + `
		ORDER BY o.position`

	scan := func(rows *sql.Rows, e *ProcessedEvent) error { return rows.Scan(&e.Position, &e.Skipped) }
	return store.All(ctx, q, scan, query, name, start, end, since, until)
}
