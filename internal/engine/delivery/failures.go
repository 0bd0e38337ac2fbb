package delivery

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"outlog/internal/base/received"
	"outlog/internal/base/retry"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// FailureSelector selects parked events. An empty field matches all events. Fingerprint must be
// empty if EventID is set.
type FailureSelector struct {
	EventID, Fingerprint, Consumer string

	// Condition is required. It is an SQL condition on the state: parked.IsDead,
	// parked.AwaitsRetry, parked.IsPostponed, IsRerunningSQL, or several of them in parentheses.
	Condition string
	Filter    Filter
	Aggregate outbox.Aggregate

	// OnlyDead promises that Condition implies parked.IsDead, so that the index of dead events can
	// be used.
	OnlyDead bool
}

// IsRerunningSQL selects failed events that need no further request to run again: failing events
// that are in flight or blocked, and dead events that an operator has retried.
const IsRerunningSQL = `(failing_since > 0 AND +state IN ('running', 'blocked') OR ` + isRedrivenSQL + `)`

// IsFailureSQL selects the events that have failed and are not finished.
const IsFailureSQL = `(` + parked.IsDead + ` OR ` + parked.AwaitsRetry + ` OR ` + IsRerunningSQL + `)`

// isRedrivenSQL selects the formerly dead events that have not failed again since their retry. A
// failed event has an empty cause only if it has been dead.
const isRedrivenSQL = `(failed_at > 0 AND cause = '' AND +state IN ('retrying', 'running', 'blocked'))`

// fromClause returns the FROM and WHERE clauses that find the selected parked events, with the
// index that suits the selection. Use them with s.args or s.argsWithLimit.
func (s FailureSelector) fromClause() string {
	switch {
	case s.Aggregate != (outbox.Aggregate{}):
		return `FROM outlog_parked INDEXED BY outlog_parked_aggregate
			WHERE aggregate_type = ?11 AND aggregate_id IN (` + selectKeys("?11", "?12") + `) AND ` + s.whereCondition()
	case s.OnlyDead && s.EventID == "":
		return `FROM outlog_parked INDEXED BY outlog_parked_dead WHERE ` + s.whereCondition()
	}
	return `FROM outlog_parked WHERE ` + s.whereCondition()
}

// whereCondition returns the SQL condition for all fields of the selector except Aggregate. Its
// parameters are the event id (?1), the fingerprint (?2) and the consumer (?3).
func (s FailureSelector) whereCondition() string {
	where := `consumer IN (SELECT name FROM outlog_consumers UNION ALL VALUES ('relay'), ('relay:upstream'))`
	if s.Consumer != "" {
		where = `consumer = ?3`
	}

	where += ` AND ` + s.Condition
	if s.Filter != (Filter{}) {
		where += ` AND EXISTS (
			SELECT 1 FROM outbox o
			WHERE o.position = outlog_parked.position
				AND ` + matchesFilterSQL("outlog_parked.status") + `)`
	}

	if s.EventID != "" {
		return where + ` AND event_id = ?1 AND ?2 = ''` // An id cannot be combined with a fingerprint.
	}
	return where + ` AND (?2 = '' OR fingerprint = ?2)`
}

func (s FailureSelector) args() []any { return s.argsWithLimit(0) }

// argsWithLimit returns the arguments for fromClause, with limit as ?4.
func (s FailureSelector) argsWithLimit(limit int) []any {
	return slices.Concat(
		[]any{s.EventID, s.Fingerprint, s.Consumer, limit}, // ?1 to ?4
		s.Filter.args(),                         // ?5 to ?10
		[]any{s.Aggregate.Type, s.Aggregate.ID}, // ?11 and ?12
	)
}

// Key identifies a parked event at a consumer.
type Key struct {
	Consumer, EventID string
	Position          int64
	Dead, IsSetAside  bool
}

// UnreadKeys is Keys for the events that a consumer has yet to read. It ignores Consumer and Condition.
func (s FailureSelector) UnreadKeys(ctx context.Context, q store.Querier, consumer string) ([]Key, error) {
	if s.Fingerprint != "" { // Such an event has not failed.
		return nil, nil
	}

	const noStatus = "0"
	query := `SELECT c.name, o.event_id, o.position` + fromConsumerAndLogWhere + matchesFilterSQL(noStatus) + `
			AND ?2 IN ('', o.event_id) AND ?3 IN ('', o.aggregate_type)
			AND (?4 = '' OR ` + received.MatchesSQL("o.aggregate_id", "?4") + `) AND ` + isUnreadSQL + `
		ORDER BY o.position`
	args := slices.Concat([]any{consumer, s.EventID, s.Aggregate.Type, s.Aggregate.ID}, s.Filter.args())

	scan := func(rows *sql.Rows, k *Key) error { return rows.Scan(&k.Consumer, &k.EventID, &k.Position) }
	return store.All(ctx, q, scan, query, args...)
}

// Keys returns the keys of the selected events, ordered by consumer and position.
func (s FailureSelector) Keys(ctx context.Context, q store.Querier) ([]Key, error) {
	query := `SELECT consumer, event_id, position, state = 'dead', ` + parked.IsSetAside + ` ` + s.fromClause() + ` ORDER BY consumer, position`
	scan := func(rows *sql.Rows, k *Key) error {
		return rows.Scan(&k.Consumer, &k.EventID, &k.Position, &k.Dead, &k.IsSetAside)
	}
	return store.All(ctx, q, scan, query, s.args()...)
}

// Any reports whether the selector matches an event.
func (s FailureSelector) Any(ctx context.Context, q store.Querier) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 `+s.fromClause()+` LIMIT 1`, s.args()...), new(int))
}

// Consumers returns the sorted names of the consumers at which the selected events are parked.
func (s FailureSelector) Consumers(ctx context.Context, q store.Querier) ([]string, error) {
	query := `SELECT DISTINCT consumer ` + s.fromClause() + ` ORDER BY consumer`
	return store.All(ctx, q, scanOne[string], query, s.args()...)
}

// DeadLetter is a delivery that is dead or waits for a retry, or an invalid row.
type DeadLetter struct {
	// Consumer is "relay" for an event that cannot be published, and parked.InvalidRows for a row.
	Consumer         string    `json:"consumer"`
	EventID          string    `json:"event_id"`
	Type             string    `json:"type"`
	AggregateType    string    `json:"aggregate_type"`
	AggregateID      string    `json:"aggregate_id"`
	AggregateVersion int64     `json:"aggregate_version"`
	Position         int64     `json:"position"` // 0 for a row
	Attempts         int       `json:"attempts"`
	Error            string    `json:"error"` // the first line of the last error
	Fingerprint      string    `json:"fingerprint"`
	FailedAt         time.Time `json:"failed_at"`

	// Waiting counts the later events of the aggregate that this event blocks.
	Waiting int64 `json:"waiting"`
	// Retrying is true if the event is not dead.
	Retrying bool `json:"retrying,omitempty"`
}

// countBlockedSQL counts the events that the parked row with the alias k blocks.
var countBlockedSQL = `(SELECT count(*) FROM outlog_parked b WHERE ` + parked.Blocks("k", "b") + `)`

// List returns up to limit of the selected events, ordered by consumer and position.
func (s FailureSelector) List(ctx context.Context, q store.Querier, limit int) ([]DeadLetter, error) {
	query := `
		SELECT k.consumer, k.event_id, coalesce(o.type, ''), k.aggregate_type, k.aggregate_id,
			coalesce(o.aggregate_version, 0), k.position, k.attempts, k.last_error, k.fingerprint,
			k.failed_at, ` + countBlockedSQL + `, k.state <> 'dead'
		FROM (SELECT * ` + s.fromClause() + ` ORDER BY consumer, position LIMIT ?4) k
		LEFT JOIN outbox o ON o.position = k.position
		ORDER BY k.consumer, k.position`

	scan := func(rows *sql.Rows, d *DeadLetter) error {
		var failedAt int64
		err := rows.Scan(&d.Consumer, &d.EventID, &d.Type, &d.AggregateType, &d.AggregateID,
			&d.AggregateVersion, &d.Position, &d.Attempts, &d.Error, &d.Fingerprint,
			&failedAt, &d.Waiting, &d.Retrying)
		d.AggregateID = received.AggregateID(d.AggregateID)
		d.Error = retry.FirstLine(d.Error)
		d.FailedAt = fromMicros(failedAt)
		return err
	}
	return store.All(ctx, q, scan, query, s.argsWithLimit(limit)...)
}

// DeadGroup holds the dead letters of one consumer that have the same fingerprint.
type DeadGroup struct {
	Consumer    string `json:"consumer"`
	Fingerprint string `json:"fingerprint"`
	Label       string `json:"label"` // It shows what all their errors have in common; see parked.Label.
	Count       int64  `json:"count"`

	// First and Last are the earliest and the latest time at which one of the events died.
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`

	// The other fields describe the event that died last.
	SampleEventID string `json:"sample_event_id"`
	SampleError   string `json:"sample_error"` // the first line of FullError
	FullError     string `json:"-"`
	Status        int    `json:"-"` // the HTTP or exit status, or 0 if there is none
}

// Groups groups the selected events by their error. The result is ordered by consumer, and then has
// the largest group first.
func (s FailureSelector) Groups(ctx context.Context, q store.Querier) ([]DeadGroup, error) {
	groups, err := s.readGroups(ctx, q)
	if err != nil {
		return nil, err
	}
	if len(groups) == 0 {
		return groups, nil
	}
	return groups, s.labelGroups(ctx, q, groups)
}

// maxErrorsCompared limits how many errors are read to label a list of groups, or to find the most
// common error.
const maxErrorsCompared = 1000

// labelGroups sets the label of each group to the text that its errors have in common.
func (s FailureSelector) labelGroups(ctx context.Context, q store.Querier, groups []DeadGroup) error {
	type key struct{ consumer, fingerprint string }
	errorsByGroup := map[key][]string{}
	collect := func(rows *sql.Rows, k *key) error {
		var text string
		err := rows.Scan(&k.consumer, &k.fingerprint, &text)
		errorsByGroup[*k] = append(errorsByGroup[*k], text)
		return err
	}

	query := `SELECT consumer, fingerprint, last_error ` + s.fromClause() + ` LIMIT ?4`
	_, err := store.All(ctx, q, collect, query, s.argsWithLimit(maxErrorsCompared)...)
	if err != nil {
		return err
	}

	for i, group := range groups {
		var label parked.Label
		label.Add(group.FullError)
		errorTexts := errorsByGroup[key{group.Consumer, group.Fingerprint}]
		for _, text := range errorTexts {
			label.Add(text)
		}

		// If some errors were not read, the label may show only what the fingerprint guarantees.
		hasUnreadErrors := group.Count > max(int64(len(errorTexts)), 1)
		if hasUnreadErrors {
			label.AddSimilar(group.FullError, group.Status, group.Fingerprint)
		}
		groups[i].Label = label.String()
	}
	return nil
}

// readGroups groups the selected events by consumer and by the fingerprint of their error. Each
// group has its size, the times of its first and last failure, and its latest event as a sample.
func (s FailureSelector) readGroups(ctx context.Context, q store.Querier) ([]DeadGroup, error) {
	// The column newest finds a group's latest event: it is the time of the failure, followed by
	// the 26 characters of the event id.
	query := `
		SELECT k.consumer, k.fingerprint, g.n, g.first, g.last, k.event_id, k.last_error, k.status
		FROM (
			SELECT consumer, fingerprint, count(*) AS n, min(failed_at) AS first, max(failed_at) AS last,
				max(failed_at || event_id) AS newest
			` + s.fromClause() + `
			GROUP BY consumer, fingerprint) g
		JOIN outlog_parked k ON k.consumer = g.consumer AND k.event_id = substr(g.newest, -26)
		ORDER BY k.consumer, g.n DESC, k.fingerprint`

	scan := func(rows *sql.Rows, g *DeadGroup) error {
		var first, last int64
		err := rows.Scan(&g.Consumer, &g.Fingerprint, &g.Count, &first, &last, &g.SampleEventID, &g.FullError, &g.Status)
		g.First = fromMicros(first)
		g.Last = fromMicros(last)
		g.SampleError = retry.FirstLine(g.FullError)
		return err
	}
	return store.All(ctx, q, scan, query, s.args()...)
}

// CountBlocked counts the events that wait behind the selected events.
func (s FailureSelector) CountBlocked(ctx context.Context, q store.Querier) (n int64, err error) {
	// Only the first blocker of each aggregate is used, so that no event is counted twice. The unary +
	// keeps SQLite from choosing an index for the grouping.
	query := `
		SELECT coalesce(sum(` + countBlockedSQL + `), 0)
		FROM (
			SELECT consumer, aggregate_type, aggregate_id, state, set_aside, min(position) AS position
			` + s.fromClause() + ` AND ` + parked.CanBlock("outlog_parked") + `
			GROUP BY +aggregate_id, aggregate_type, consumer) k`

	err = q.QueryRowContext(ctx, query, s.args()...).Scan(&n)
	return n, err
}
