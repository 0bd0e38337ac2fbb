package chaos

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"outlog/broker"
	"outlog/examples/orders"
	"outlog/internal/admin"
	"outlog/internal/admin/serviceclient"
	"outlog/internal/base/retry"
	"outlog/node"
	"outlog/relay"
	"outlog/store"
)

// Consumers are the consumers of the order service.
var Consumers = []string{orders.Inventory, orders.Notifications}

// keepInboxFlag stops a server from trimming its inbox. The audit reads the inbox row of every
// event, and a single restore skips more positions than the default window covers.
const keepInbox = "--inbox-window=-1"

// AwaitCaughtUp waits until the relay and the consumers have reached the head of the log. It
// also returns nil if they make no progress for stallTimeout; the audit then reports the missing
// effects.
func AwaitQuiet(ctx context.Context, dir string, limit time.Duration) error {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return err
	}
	defer db.Close()

	return awaitNone(ctx, limit, func() (int64, error) {
		s, err := admin.ReadStatus(ctx, db)
		if err != nil {
			return 0, err
		}
		if len(s.Consumers) != len(Consumers) {
			return math.MaxInt64, nil // The consumers have not all registered yet.
		}

		lag := s.Relay.LagEvents
		for _, c := range s.Consumers {
			lag += c.LagEvents + c.Parked
		}
		return lag, nil
	})
}

// awaitZero polls remaining until it returns 0, or until it has not reached a new minimum for
// stallTimeout.
func awaitNone(ctx context.Context, limit time.Duration, left func() (int64, error)) error {
	lowest := int64(math.MaxInt64)
	since := time.Now()
	for lowest > 0 && time.Since(since) < limit {
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			break
		}

		n, err := left()
		if err != nil {
			return err
		}
		if n < lowest {
			lowest, since = n, time.Now()
		}
	}
	return ctx.Err()
}

// loggedEvent is an event of the log as the audit needs it.
type loggedEvent struct {
	id       string
	position int64
	order    string
	version  int64
}

// databaseState is the content of the service's database after the service has stopped.
type facts struct {
	log       map[string]loggedEvent           // by event id
	byVersion map[string]map[int64]loggedEvent // by order id and version
	orders    map[string]bool                  // by order id
	applied   map[string]map[string]int64      // Unix microseconds, by consumer and event id
	parked    map[string]map[string]bool       // by consumer and event id
	notices   map[string]int                   // counts, by event id
	reserved  map[string]map[string]stock      // by order id and SKU
}

type stock struct {
	qty     int64
	eventID string
}

// violations counts the violations of each guarantee.
type violations struct {
	// Lost counts accepted events that a consumer has not applied, or that are not on the stream.
	Lost int `json:"lost"`

	// Duplicated counts repeated effects, and repeated messages on the stream.
	Duplicated int `json:"duplicated"`

	// OutOfOrder counts events that were applied or published before an order's previous event.
	OutOfOrder int `json:"out_of_order"`

	// Ghosts counts events that were applied or published, but are not in the log.
	Ghosts int `json:"ghosts"`
}

// consumerProgress counts the events that a consumer has applied.
type applied struct {
	Applied int `json:"applied"`
}

// auditResult is the result of auditing a data directory.
type verdict struct {
	violations
	events    int
	consumers map[string]applied
	checks    []store.Result
}

// passed reports whether there is no violation and no failed check.
func (v *verdict) kept() bool { return v.violations == violations{} && allOK(v.checks) }

// audit compares a stopped node's database and stream with the responses that the clients got.
// The accepted orders must exist. The events with the ids in rolledBack must not exist, because
// an older copy of the database was restored.
func audit(ctx context.Context, o node.Options, list []order, gone []string) (v verdict, err error) {
	db, err := store.OpenReader(ctx, node.DatabasePath(o.Dir))
	if err != nil {
		return v, err
	}
	defer db.Close()

	f, err := readFacts(ctx, db)
	if err != nil {
		return v, fmt.Errorf("read what the service left: %w", err)
	}
	v.compareDatabase(f, list, gone)

	if v.checks, err = verify(ctx, o.Dir); err != nil {
		return v, err
	}

	err = serviceclient.AsOwner(ctx, o, func(n *node.Node) error {
		stream, err := serviceclient.VerifyStream(ctx, n)
		if err != nil {
			return err
		}
		v.checks = append(v.checks, stream.Result)
		return v.compareStream(ctx, f, n.Broker())
	})
	if err != nil {
		return v, fmt.Errorf("read the stream: %w", err)
	}
	return v, nil
}

// verify runs the database's consistency checks.
func verify(ctx context.Context, dir string) ([]store.Result, error) {
	db, err := store.OpenReader(ctx, node.DatabasePath(dir))
	if err != nil {
		return nil, err
	}
	defer db.Close()
	return admin.Verify(ctx, db, orders.Checks()...)
}

// allOK reports whether no check has failed.
func allOK(checks []store.Result) bool {
	return !slices.ContainsFunc(checks, func(r store.Result) bool { return !r.OK })
}

// compareDatabase counts the violations in the database. The arguments are as for audit.
func (v *verdict) compareDatabase(f *facts, list []order, gone []string) {
	v.events = len(f.log)
	v.consumers = map[string]applied{}
	for _, name := range Consumers {
		v.consumers[name] = applied{len(f.applied[name])}
	}

	known := map[string]bool{}
	for i := range list {
		known[list[i].id] = true
		v.compareOrder(f, &list[i])
	}

	for _, id := range gone {
		if e, ok := f.log[id]; ok {
			known[e.order] = true
			v.Ghosts++
		}
	}

	// An order that no response mentioned comes from a request that was executed twice.
	for id := range f.orders {
		if !known[id] {
			v.Duplicated++
		}
	}

	for _, n := range f.notices {
		v.Duplicated += n - 1
	}

	for _, applied := range f.applied {
		v.Ghosts += countGhosts(f, applied)
	}
	v.Ghosts += countGhosts(f, f.notices)
	v.OutOfOrder += f.outOfOrder()
}

// countGhosts counts the keys of byEvent that are not the id of an event in the log.
func countGhosts[V any](f *facts, byEvent map[string]V) (n int) {
	for id := range byEvent {
		if _, ok := f.log[id]; !ok {
			n++
		}
	}
	return n
}

// compareOrder compares the effects of one order with the client's requests. Version 1 of an
// order is its creation, and version 2 its cancellation.
func (v *verdict) compareOrder(f *facts, o *order) {
	events := f.byVersion[o.id]
	created := events[1]
	lost := created.id != o.eventID || !f.isFullyHandled(created.id)

	// A cancelled order must have no reservations, and any other order exactly those of its lines.
	want := map[string]int64{}
	if o.cancel {
		cancelled := events[2]
		if !f.isFullyHandled(cancelled.id) || len(f.reserved[o.id]) > 0 {
			v.Lost++
		}
	} else {
		for _, line := range o.body.Lines {
			want[line.SKU] += line.Qty
		}
	}

	for sku, qty := range want {
		switch have := f.reserved[o.id][sku].qty; {
		case have < qty:
			lost = true
		case have > qty:
			v.Duplicated++
		}
	}

	for _, r := range f.reserved[o.id] {
		if _, ok := f.log[r.eventID]; !ok {
			v.Ghosts++
		}
	}
	if lost {
		v.Lost++
	}
}

// isFullyHandled reports whether all consumers have applied an event, and its notification exists.
func (f *facts) isFullyHandled(eventID string) bool {
	return f.appliedByAll(eventID) && f.notices[eventID] > 0
}

// appliedByAll reports whether every consumer has applied an event.
func (f *facts) appliedByAll(eventID string) bool {
	for _, name := range Consumers {
		if _, ok := f.applied[name][eventID]; !ok || f.parked[name][eventID] {
			return false
		}
	}
	return true
}

// countOutOfOrder counts the events that a consumer applied before the previous event of the
// same order, or without applying that event at all.
func (f *facts) outOfOrder() (n int) {
	for _, applied := range f.applied {
		for _, e := range f.log {
			at, done := applied[e.id]
			if e.version == 1 || !done {
				continue
			}

			previous := f.byVersion[e.order][e.version-1]
			previousAt, hasPrevious := applied[previous.id]
			// An event that seems to be many hours early was applied after the clock was set back.
			isClockJump := previousAt-at >= clockJump.Microseconds()/2
			isEarly := at < previousAt && !isClockJump
			if !hasPrevious || isEarly {
				n++
			}
		}
	}
	return n
}

// minStreamCapacity is a number of events that certainly fits within the stream's limits. With a
// longer log, events may be missing from the stream without being lost.
const streamHoldsAll = 1_000_000

// streamScanner is the part of the broker that the audit needs.
type scanner interface {
	Scan(ctx context.Context, fn func(seq uint64, m relay.Message) error) error
}

// compareStream counts the violations on the stream. It must hold each event of the log exactly
// once, each order's events in version order, and nothing else.
func (v *verdict) compareStream(ctx context.Context, f *facts, stream scanner) error {
	seen := map[string]bool{}
	version := map[string]int64{} // by order id
	err := stream.Scan(ctx, func(_ uint64, m relay.Message) error {
		e, ok := f.log[m.Record.EventID]
		switch {
		case !ok || e.position != m.Record.Position:
			v.Ghosts++
			return nil
		case seen[e.id]:
			v.Duplicated++
		case e.version < version[e.order]:
			v.OutOfOrder++
		}
		seen[e.id] = true
		version[e.order] = max(version[e.order], e.version)
		return nil
	})

	if errors.Is(err, broker.ErrNoStream) { // Nothing was published.
		err = nil
	}
	if len(f.log) <= streamHoldsAll {
		v.Lost += len(f.log) - len(seen)
	}
	return err
}

// readDatabaseState reads all tables that the audit needs, in one snapshot.
func readFacts(ctx context.Context, db *store.DB) (*facts, error) {
	tx, err := db.Reader().BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()

	f := &facts{
		log:       map[string]loggedEvent{},
		byVersion: map[string]map[int64]loggedEvent{},
		orders:    map[string]bool{},
		applied:   map[string]map[string]int64{},
		parked:    map[string]map[string]bool{},
		notices:   map[string]int{},
		reserved:  map[string]map[string]stock{},
	}

	tables := []struct {
		query string
		row   func(scan func(...any) error) error
	}{
		{`SELECT event_id, position, aggregate_id, aggregate_version FROM outbox`, func(scan func(...any) error) error {
			var e loggedEvent
			err := scan(&e.id, &e.position, &e.order, &e.version)
			f.log[e.id] = e
			put(f.byVersion, e.order, e.version, e)
			return err
		}},
		{`SELECT id FROM orders`, func(scan func(...any) error) error {
			var id string
			err := scan(&id)
			f.orders[id] = true
			return err
		}},
		{`SELECT consumer, event_id, applied_at FROM outlog_inbox`, func(scan func(...any) error) error {
			var consumer, id string
			var at int64
			err := scan(&consumer, &id, &at)
			put(f.applied, consumer, id, at)
			return err
		}},
		{`SELECT consumer, event_id FROM outlog_parked`, func(scan func(...any) error) error {
			var consumer, id string
			err := scan(&consumer, &id)
			put(f.parked, consumer, id, true)
			return err
		}},
		{`SELECT event_id, count(*) FROM notifications GROUP BY event_id`, func(scan func(...any) error) error {
			var id string
			var n int
			err := scan(&id, &n)
			f.notices[id] = n
			return err
		}},
		{`SELECT order_id, sku, qty, event_id FROM reservations`, func(scan func(...any) error) error {
			var order, sku string
			var s stock
			err := scan(&order, &sku, &s.qty, &s.eventID)
			put(f.reserved, order, sku, s)
			return err
		}},
	}

	for _, read := range tables {
		if err := eachRow(ctx, tx, read.query, read.row); err != nil {
			return nil, err
		}
	}
	return f, nil
}

func eachRow(ctx context.Context, tx store.Querier, query string, row func(scan func(...any) error) error) error {
	_, err := store.All(ctx, tx, func(rows *sql.Rows, _ *struct{}) error { return row(rows.Scan) }, query)
	return err
}

// putNested sets m[outer][inner], and creates the inner map if necessary.
func put[K1, K2 comparable, V any](m map[K1]map[K2]V, outer K1, inner K2, v V) {
	if m[outer] == nil {
		m[outer] = map[K2]V{}
	}
	m[outer][inner] = v
}
