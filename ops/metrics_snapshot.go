package ops

import (
	"context"
	"database/sql"
	"path/filepath"
	"slices"
	"time"

	"outlog/internal/admin"
	"outlog/internal/base/observe"
	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	queue "outlog/internal/engine/parked"
	"outlog/internal/fleet/headquarters"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/source/capturestate"
	"outlog/node"
	"outlog/store"
)

// snapshot holds the values that one scrape has read.
type snapshot struct {
	node    node.Status
	writer  store.Stats
	health  []node.Reason
	holding time.Duration    // It is 0 unless an Update callback is running.
	skipped map[string]int64 // It counts the events that each target's `when` has skipped.

	// If isDBReadable is false, the values from the database are incomplete.
	readable bool
	wal      store.WAL
	space    store.Space
	free     int64 // It is -1 if the system does not report it.
	log      logRows
	cursors  []cursor
	parked   []parked
	sites    []headquarters.Site // Only headquarters has sites.
	tables   []capturestate.Table
	now      time.Time

	// emitHistogram reports a sample of the histogram that is being collected.
	histogram func(h observe.Snapshot, labels ...string)
}

// logState is the stored state of the log and its relay. Both lags are 0 without a relay.
type logRows struct {
	head, pruned, relay int64
	relayLags           int64
	relayLag            float64
}

// consumerCursor is the stored progress of a consumer.
type cursor struct {
	health.Consumer
	lag float64
}

// parkedCount describes the events that are parked in one state at one consumer or relay.
type parked struct {
	consumer, state string
	count           float64
	oldest          float64
}

// processStartedAt is approximate, because it is set when the package is initialised.
var started = time.Now()

func read(ctx context.Context, n *node.Node) *snapshot {
	db := n.Store()
	s := &snapshot{
		node:    n.Status(),
		writer:  db.Stats(),
		health:  n.Health(ctx),
		skipped: map[string]int64{},
		free:    -1,
	}

	if _, since, writing := db.Holder(); writing {
		s.holding = time.Since(since)
	}
	if room, err := platform.SpaceOf(filepath.Dir(db.Path())); err == nil {
		s.free = room.Free
	}
	var err error
	if s.wal, err = db.WAL(ctx); err == nil {
		s.space, err = db.Space(ctx)
	}
	if err == nil {
		err = s.readRows(ctx, db)
	}
	s.now = db.Now()
	if err == nil {
		s.sites, err = headquarters.Sites(ctx, private.Reader(db), "", s.now)
		s.sites = slices.DeleteFunc(s.sites, func(x headquarters.Site) bool { return !x.Expected() })
	}
	if err == nil {
		s.tables, err = capturestate.List(ctx, private.Reader(db))
		s.tables = admin.TablesWith(s.tables, s.health)
	}
	s.readable = err == nil
	return s
}

// readRows reads the stored state. Its cost does not grow with the number of waiting events.
func (s *snapshot) readRows(ctx context.Context, db *store.DB) error {
	now := db.Now()
	age := func(at sql.NullInt64) float64 {
		if !at.Valid {
			return 0
		}
		return max(0, now.Sub(time.UnixMicro(at.Int64)).Seconds())
	}
	q, err := private.Reader(db).BeginTx(ctx, nil) // one snapshot, so that no event counts in two states
	if err != nil {
		return err
	}
	defer q.Rollback()
	var at sql.NullInt64
	var relays bool
	err = q.QueryRowContext(ctx, `SELECT max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)), pruned_through, r.position, r.token >= 0 OR r.name = 'mirror',
			(SELECT created_at FROM outbox WHERE position > r.position ORDER BY position LIMIT 1)
		FROM outlog_meta, outlog_relay r WHERE r.name <> 'upstream' ORDER BY r.name = 'mirror' DESC LIMIT 1`).Scan(&s.log.head, &s.log.pruned, &s.log.relay, &relays, &at)
	if err != nil {
		return err
	}
	if relays {
		s.log.relayLag, s.log.relayLags = age(at), s.log.head-s.log.relay
	}
	stored, err := health.ReadCursors(ctx, q, true)
	if err != nil {
		return err
	}
	var queues []string
	if stored.Relay.Parked+stored.Relay.Dead > 0 {
		queues = append(queues, queue.Relay)
	}
	if u := stored.Upstream; u != nil && u.Parked+u.Dead > 0 {
		queues = append(queues, queue.Upstream)
	}
	for _, c := range stored.Consumers {
		if err := c.ReadLag(ctx, q, c.Name, c.Position, now, false); err != nil {
			return err
		}
		s.cursors = append(s.cursors, cursor{c, health.OldestPending(ctx, q, c.Position, now).Seconds()})
		if c.Parked+c.Dead > 0 {
			queues = append(queues, c.Name)
		}
	}
	for _, name := range queues {
		for _, state := range delivery.ParkedStates {
			n, since, err := delivery.ParkedSince(ctx, q, name, state)
			if err != nil {
				return err
			}
			if n > 0 {
				s.parked = append(s.parked, parked{name, state, float64(n), max(0, now.Sub(since).Seconds())})
			}
		}
	}
	return nil
}
