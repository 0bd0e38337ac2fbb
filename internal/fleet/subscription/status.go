package subscription

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/typepattern"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// State says whether a subscription receives events, or why it does not. The values are stored and printed.
type State string

const (
	Connecting State = "connecting"
	Receiving  State = "receiving"
	Stopped    State = "stopped" // Its service has stopped.
	Former     State = "former"  // The program no longer has it.

	// These end when their cause does.
	Unreachable State = "unreachable"
	NoStream    State = "no_stream"
	NoSpace     State = "no_space"
	NotStored   State = "not_stored"

	// These need an operator.
	NoTally  State = "old_source"
	Gap      State = "gap"
	OtherLog State = "other_log"
	Copy     State = "copy"
)

// NeedsOperator reports whether a subscription waits for an operator.
func (s State) NeedsOperator() bool { return s == NoTally || s == Gap || s == OtherLog || s == Copy }

// isWaiting reports whether a running subscription has met an obstacle.
func (s State) isWaiting() bool {
	return !slices.Contains([]State{Connecting, Receiving, Stopped, Former}, s)
}

// Link is what a subscription last knew about its source. It is stored with each batch and each change.
type Link struct {
	Server      string     `json:"server"`
	Types       []string   `json:"types,omitempty"`
	State       State      `json:"state"`
	Reason      string     `json:"reason,omitempty"`
	Since       time.Time  `json:"since"` // when it began to receive, or to wait for any reason
	Lag         *uint64    `json:"lag"`   // the unread messages; nil if that is unknown
	LastContact *time.Time `json:"last_contact"`

	// CaughtUpAt is when the subscription last had read all that its source had published, or zero.
	CaughtUpAt time.Time `json:"caught_up_at,omitzero"`

	// MayHaveExpired says that the stream is empty, and does not end at the cursor. Either unread messages have
	// expired, or the stream was rebuilt.
	MayHaveExpired bool `json:"may_have_expired,omitzero"`
}

func (l *Link) setState(state State, reason string) {
	if state != l.State && !(state.isWaiting() && l.State.isWaiting()) {
		l.Since = time.Now().UTC()
	}
	l.State, l.Reason = state, reason
}

// wait sets a state in which the stream is not read.
func (l *Link) wait(state State, reason string) {
	l.setState(state, reason)
	l.Lag, l.MayHaveExpired = nil, false
}

// update records that the stream was just read, with lag messages left after the cursor.
func (l *Link) update(c cursor, lag uint64, end streamEnd, now time.Time) {
	l.setState(c.describe())
	l.Lag = &lag
	l.LastContact = new(time.Now().UTC())

	l.MayHaveExpired = end.isEmpty && end.last.seq != c.Seq
	if l.MayHaveExpired {
		l.Lag = nil
	}

	if l.State == Receiving && lag == 0 && !l.MayHaveExpired {
		l.CaughtUpAt = now.UTC()
	}
}

// describe returns the state of a subscription that can read its stream.
func (c cursor) describe() (state State, reason string) {
	switch c.Stop.State {
	case Gap:
		if missing := c.knownMissing(); missing > 0 {
			return Gap, fmt.Sprintf("the stream lacks at least %s before sequence %d, and the gap grows as later ones expire",
				human.Count(missing, "unread event", "unread events"), c.Stop.Seq)
		}
		return Gap, fmt.Sprintf("the source's history before sequence %d is not what this service has read, "+
			"so events may be missing or repeated", c.Stop.Seq)
	case OtherLog:
		return OtherLog, fmt.Sprintf("from sequence %d on, the stream has the events of log %s instead of %s",
			c.Stop.Seq, human.Printable(c.Stop.LogID), human.Printable(c.LogID))
	case NoTally:
		return NoTally, "the source's latest events are from outlog 0.8 or older, which cannot prove that none is missing"
	}
	return Receiving, ""
}

// knownMissing returns how many events a gap certainly lacks. If that is 0, their number is unknown.
func (c cursor) knownMissing() int64 {
	if c.LogID != c.Stop.LogID {
		return 0
	}
	return max(c.Stop.Earlier-c.Latest.Count, 0)
}

// Status describes a subscription to an operator.
type Status struct {
	Name string `json:"name"`
	Link
	LogID    string `json:"log_id"`
	Sequence uint64 `json:"sequence"`
	Position int64  `json:"position"` // in the source's log

	// These count the source's events that were never read. They are lower bounds.
	Missing int64 `json:"missing"`  // no longer on the stream at the start
	Skipped int64 `json:"skipped"`  // by consumer.Now
	GivenUp int64 `json:"given_up"` // in accepted gaps

	// UncountedGaps is the number of accepted gaps whose events could not be counted.
	UncountedGaps int64 `json:"uncounted_gaps,omitzero"`

	Dropped []Drop `json:"dropped"`

	isGapCertain    bool
	needsFirstEvent bool
	isOnServer      bool
}

// Drop counts the events of one type that the option Types has dropped.
type Drop struct {
	Type   string `json:"type"`
	Events int64  `json:"events"`

	// Consumer has a route for the type, which is still being dropped. Otherwise it is "".
	Consumer string `json:"consumer,omitempty"`
}

// ReadStatuses returns all subscriptions of a log, by name. The links are as they were last stored, except for
// those in running. After a crash, a stored link may still say Receiving.
func ReadStatuses(ctx context.Context, q store.Querier, running ...*Subscription) ([]Status, error) {
	rows, err := readRows(ctx, q)
	if err != nil {
		return nil, err
	}
	for _, s := range running {
		index, isStored := slices.BinarySearchFunc(rows, s.opts.Name, func(r row, name string) int { return strings.Compare(r.name, name) })
		if !isStored {
			rows = slices.Insert(rows, index, row{name: s.opts.Name})
		}
		rows[index].link = s.snapshot().link
	}

	var statuses []Status
	for _, r := range rows {
		dropped, err := readDrops(ctx, q, r)
		if err != nil {
			return nil, err
		}
		statuses = append(statuses, r.status(dropped))
	}
	return statuses, nil
}

func (r row) status(dropped []Drop) Status {
	return Status{
		Name:          r.name,
		Link:          r.link,
		LogID:         r.cursor.LogID,
		Sequence:      r.cursor.Seq,
		Position:      r.cursor.Position,
		Missing:       r.cursor.Missing,
		Skipped:       r.cursor.Skipped,
		GivenUp:       r.cursor.GivenUp,
		UncountedGaps: r.cursor.UncountedGaps,
		Dropped:       dropped,

		needsFirstEvent: r.cursor.Start.Cause == atFirstEvent,
		isGapCertain:    r.cursor.knownMissing() > 0,
		isOnServer:      r.cursor.IsOnServer,
	}
}

func readRows(ctx context.Context, q store.Querier) ([]row, error) {
	hasSubscribed, err := HasSubscribed(ctx, q)
	if err != nil {
		return nil, err
	}
	if !hasSubscribed {
		return nil, nil
	}
	return store.All(ctx, q, func(rows *sql.Rows, r *row) error { return r.scan(rows) }, selectRows+` ORDER BY name`)
}

// readDrops returns what a subscription has dropped. A route for all types, as of an audit log, does not count.
func readDrops(ctx context.Context, q store.Querier, r row) ([]Drop, error) {
	query := `
		SELECT d.type, d.events, coalesce(` + consumerstate.FirstNamingType("d.type") + `, '')
		FROM outlog_subscription_drops d
		WHERE d.subscription = ?
		ORDER BY d.type`

	isWanted := typepattern.Matcher(r.link.Types...)
	return store.All(ctx, q, func(rows *sql.Rows, drop *Drop) error {
		err := rows.Scan(&drop.Type, &drop.Events, &drop.Consumer)
		if isWanted(drop.Type) || r.link.State == Former {
			drop.Consumer = ""
		}
		return err
	}, query, r.id)
}
