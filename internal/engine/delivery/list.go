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

	"outlog/internal/base/platform"
	"outlog/internal/base/received"
	"outlog/internal/engine/parked"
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
	NextAttemptAt *time.Time // nil unless an attempt is scheduled

	sortKey int64 // It orders deliveries of the same state across consumers.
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

	// LeasedIDs has the events that workers hold. If there are any, only these count as running.
	LeasedIDs []string

	// OmitsRunning leaves the running events out of the states Waiting and Failing, as JobCounts does.
	OmitsRunning bool
}

// The queries of a Page have these parameters: ?1 is the consumer, ?2 the fingerprint, ?3 the
// limit, ?4 the offset, ?5 to ?10 the Filter, ?11 whether the consumer is stopped, ?12 the
// LeasedIDs, and ?13 OmitsRunning. They all return the columns that scanDelivery reads.
const (
	eventColumns = `o.event_id, o.position, o.type, o.aggregate_type, o.aggregate_id, o.aggregate_version, o.created_at`

	// notParkedColumns replaces parkedRowColumns for an event that is not parked.
	notParkedColumns = `, '', 0, 0, 0, NULL, 0`

	// noAttemptColumns stand in for the columns of the last attempt.
	noAttemptColumns = `0, 0, 0, '', NULL`

	limitToPage = ` LIMIT ?3 OFFSET ?4`

	isLeasedSQL = `o.event_id IN (SELECT value FROM json_each(?12))`

	// isOmittedSQL is the condition that OmitsRunning leaves out the parked row k.
	isOmittedSQL = `(?13 AND NOT ?11 AND iif(?12 = '[]', k.state = 'running', ` + isLeasedSQL + `))`
)

// selectParked returns a query for a Page's parked events that meet a condition, ordered by sortKey.
// The condition may use the column delivery_state.
func selectParked(condition, sortKey string) string {
	return `
		SELECT ` + eventColumns + `, ` + parkedRowColumns + `, ` + parkedStateSQL("?11") + ` AS delivery_state,
			k.attempts, k.status, k.duration_us, k.last_error, nullif(k.failed_at, 0), ` + sortKey + ` AS sort_key
		FROM outlog_parked k
		CROSS JOIN outbox o ON o.position = k.position
		WHERE k.consumer = ?1
			AND (?2 = '' OR k.fingerprint = ?2)
			AND ` + matchesFilterSQL("k.status") + `
			AND ` + condition + `
		ORDER BY sort_key`
}

// selectUnread is like selectParked for the unread events.
var selectUnread = `
	SELECT ` + eventColumns + notParkedColumns + `, 'waiting', ` + noAttemptColumns + `, o.position AS sort_key
	` + fromConsumerAndLogWhere + isUnreadSQL + ` AND ` + matchesFilterSQL("0") + `
		AND NOT (?13 AND NOT ?11 AND ` + isLeasedSQL + `)
	ORDER BY sort_key`

// mergeIntoPage merges sorted queries, and takes only enough rows of each to fill the page.
func mergeIntoPage(queries ...string) string {
	var parts []string
	for _, query := range queries {
		parts = append(parts, `SELECT * FROM (`+query+` LIMIT ?3 + ?4)`)
	}
	return strings.Join(parts, ` UNION ALL `) + ` ORDER BY sort_key` + limitToPage
}

// selectWaitingPage returns the query for the waiting deliveries, in log order.
func selectWaitingPage() string {
	inState := func(state string) string {
		return selectParked(`k.state = '`+state+`' AND k.failing_since = 0 AND NOT `+parked.AwaitsTimer+` AND NOT `+isOmittedSQL, `k.position`)
	}
	return mergeIntoPage(inState("running"), inState("retrying"), inState("blocked"), inState("delayed"), selectUnread)
}

// selectDelayedPage lists the timers of a consumer in the order in which they are due. A period selects them by
// the time at which they were set.
var selectDelayedPage = mergeIntoPage(selectParked(`k.state = 'delayed' AND `+parked.AwaitsTimer, `k.next_attempt_at`), `
	SELECT o.event_id, 0, o.type, o.aggregate_type, o.aggregate_id, 0, o.created_at,
		'', 0, 0, 0, o.due_at, 0, 'delayed', `+noAttemptColumns+`, o.due_at AS sort_key
	FROM outlog_timers o INDEXED BY outlog_timers_due
	WHERE cancelled_at IS NULL AND NOT in_log AND ?2 = '' AND `+isTimerOfSQL+` AND `+matchesFilterSQL("0")+`
	ORDER BY o.due_at, o.id`)

// runningSinceSQL is when the attempt of the row k began. An event that was parked as running has no started_at.
const runningSinceSQL = `coalesce(nullif(k.started_at, 0), k.parked_at)`

// selectLeasedPage lists the leased events. An event has no parked row in the first second of its lease.
var selectLeasedPage = mergeIntoPage(
	selectParked(`k.event_id IN (SELECT value FROM json_each(?12)) AND k.state <> 'dead' AND NOT ?11`, `k.position`), `
	SELECT `+eventColumns+notParkedColumns+`, 'running', `+noAttemptColumns+`, o.position AS sort_key
	FROM json_each(?12)
	CROSS JOIN outbox o ON o.event_id = value
	CROSS JOIN outlog_consumers c ON c.name = ?1
	WHERE ?2 = '' AND NOT ?11 AND `+isUnreadSQL+` AND `+matchesFilterSQL("0")+`
	ORDER BY sort_key`)

// pageQueries has the query for each state. The conditions on k choose an index.
var pageQueries = map[State]string{
	Dead:      selectParked(`k.state = 'dead'`, `k.position`) + limitToPage,
	Failing:   selectParked(`k.failing_since > 0 AND NOT `+isOmittedSQL, `k.failing_since`) + limitToPage,
	Running:   selectParked(`k.state = 'running' AND NOT ?11`, runningSinceSQL) + `, k.position` + limitToPage,
	Delayed:   selectDelayedPage,
	Waiting:   selectWaitingPage(),
	Delivered: selectLatestDelivered,
}

// selectLatestDelivered lists the latest delivered events in the order of their delivery, each with its last
// response. Responses are stored apart from the successes, so a crash can leave either without the other. The
// newest inbox rows therefore add to the candidates, and a candidate's own state decides.
var selectLatestDelivered = `
	WITH responses AS MATERIALIZED (
		SELECT position, at, max(seq) AS seq
		FROM outlog_responses
		WHERE consumer = ?1 AND failed = 0
		GROUP BY position),
	newest_inbox AS (
		SELECT position, applied_at
		FROM outlog_inbox
		WHERE consumer = ?1 AND applied_at > 0
		ORDER BY event_id DESC` + limitToKeptResponses + `),
	latest AS MATERIALIZED (
		SELECT position, at, seq FROM responses
		UNION ALL
		SELECT position, applied_at, NULL FROM newest_inbox
		WHERE position NOT IN (SELECT position FROM responses)
		ORDER BY at DESC, seq DESC, position DESC` + limitToKeptResponses + `)
	SELECT ` + eventColumns + notParkedColumns + `, 'delivered',
		coalesce(r.attempt, 1), coalesce(r.status, 0), coalesce(r.duration_us, 0), coalesce(r.answer, ''), l.at, -l.at
	FROM latest l
	CROSS JOIN outlog_consumers c
	CROSS JOIN outbox o ON o.position = l.position
	LEFT JOIN outlog_responses r ON r.consumer = ?1 AND r.failed = 0 AND r.seq = l.seq
	WHERE c.name = ?1
		AND ?2 = ''
		AND ` + wasProcessedOfAnyTypeSQL + `
		AND NOT ` + wasNotSentSQL + `
		AND ` + matchesFilterSQL("coalesce(r.status, 0)") + `
	ORDER BY l.at DESC, l.seq DESC, l.position DESC` + limitToPage

var limitToKeptResponses = fmt.Sprint(" LIMIT ", parked.KeptResponses)

// selectDeliveredFromLog lists the delivered events of a consumer that does not store a response
// for each success. That is so if it applies events in the database, if an earlier version ran it,
// or if the log has many targets.
var selectDeliveredFromLog = `
	WITH r AS MATERIALIZED (
		SELECT position, attempt, status, duration_us, answer, max(at) AS at
		FROM outlog_responses
		WHERE consumer = ?1 AND failed = 0
		GROUP BY position)
	SELECT ` + eventColumns + notParkedColumns + `, 'delivered',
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

// List returns the page: delivered events newest first, running events longest first, delayed events
// next due first, and all others oldest first.
func (p Page) List(ctx context.Context, db *store.Engine) ([]Delivery, error) {
	if _, ok := pageQueries[p.State]; !ok {
		return nil, fmt.Errorf("%w %q; use waiting, running, delayed, failing, dead or delivered", ErrUnknownState, p.State)
	}

	deliveries, err := p.read(ctx, db)
	if err != nil {
		return nil, fmt.Errorf("list %s deliveries: %w", p.State, err)
	}
	return deliveries, nil
}

// read returns the page's deliveries. The status of each is derived from its own row, and from the
// facts about its whole consumer, such as a pause.
func (p Page) read(ctx context.Context, db *store.Engine) ([]Delivery, error) {
	reader := db.Reader()
	query, err := p.chooseQuery(ctx, reader)
	if err != nil {
		return nil, err
	}
	facts, err := readConsumerFacts(ctx, reader, p.Consumer)
	if err != nil {
		return nil, err
	}
	isStopped, err := isConsumerStopped(ctx, db, p.Consumer)
	if err != nil {
		return nil, err
	}
	now := db.Now()

	scan := func(rows *sql.Rows, d *Delivery) error {
		d.Consumer = p.Consumer
		d.Facts = facts
		return scanDelivery(rows, d, now)
	}
	args := append([]any{p.Consumer, p.Fingerprint, p.Limit, p.Offset}, p.Filter.args()...)
	return store.All(ctx, reader, scan, query, append(args, isStopped, jsonList(p.LeasedIDs), p.OmitsRunning)...)
}

// isConsumerStopped reports whether no live process runs a consumer or relay.
func isConsumerStopped(ctx context.Context, db *store.Engine, name string) (bool, error) {
	if !platform.MayBeOwned(db.Path()) {
		return true, nil
	}

	const query = `SELECT 1 FROM outlog_consumers WHERE name = ? AND NOT running`
	return store.Found(db.Reader().QueryRowContext(ctx, query, name), new(int))
}

// chooseQuery returns the page's query. Delivered events are listed in the order of their delivery if
// the consumer stores a response for each success, and otherwise in the order of the log.
func (p Page) chooseQuery(ctx context.Context, q store.Querier) (string, error) {
	if p.State == Running && len(p.LeasedIDs) > 0 {
		return selectLeasedPage, nil
	}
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
		&d.EventID, &d.Position, &d.Type, &d.AggregateType, &d.AggregateID, &d.AggregateVersion, &createdAt,
	}
	attemptFields := []any{&d.Facts.state, &d.Attempts, &d.StatusCode, &durationMicros, &d.Response, &lastAttemptAt, &d.sortKey}
	if err := rows.Scan(slices.Concat(eventFields, d.Facts.row.scanTargets(), attemptFields)...); err != nil {
		return err
	}

	d.AggregateID, d.Source = received.Split(d.AggregateID)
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

// ListAcross is like List for several consumers and states, and ignores p.Consumer and p.State. The
// result is grouped by state, in the given order. It reads up to Offset+Limit deliveries for each
// combination, because the offset applies to the merged list. leasedIDs has each consumer's Page.LeasedIDs.
func (p Page) ListAcross(
	ctx context.Context, db *store.Engine, consumers []string, states []State, leasedIDs map[string][]string,
) ([]Delivery, error) {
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
			part.LeasedIDs = leasedIDs[consumer]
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
