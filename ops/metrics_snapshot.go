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

	err := s.readDatabase(ctx, db)
	s.readable = err == nil
	return s
}

// readDatabase fills in the values that come from the database. It stops at the first error.
func (s *snapshot) readDatabase(ctx context.Context, db *store.DB) (err error) {
	if s.wal, err = db.WAL(ctx); err != nil {
		return err
	}
	if s.space, err = db.Space(ctx); err != nil {
		return err
	}
	if err := s.readRows(ctx, db); err != nil {
		return err
	}

	s.now = db.Now()
	sites, err := headquarters.Sites(ctx, private.Reader(db), "", s.now)
	s.sites = slices.DeleteFunc(sites, func(site headquarters.Site) bool { return !site.Expected() })
	if err != nil {
		return err
	}

	tables, err := capturestate.List(ctx, private.Reader(db))
	s.tables = admin.TablesWith(tables, s.health)
	return err
}

// readProgress reads the cursors and parked events of the relays and consumers. Its cost does not
// grow with the number of waiting events.
func (s *snapshot) readRows(ctx context.Context, db *store.DB) error {
	now := db.Now()

	// All queries share one transaction, so that no event is counted in two states.
	tx, err := private.Reader(db).BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()

	if err := s.readLogState(ctx, tx, now); err != nil {
		return err
	}

	cursors, err := health.ReadCursors(ctx, tx, true)
	if err != nil {
		return err
	}

	var namesWithParked []string
	if cursors.Relay.Parked+cursors.Relay.Dead > 0 {
		namesWithParked = append(namesWithParked, queue.Relay)
	}
	if upstream := cursors.Upstream; upstream != nil && upstream.Parked+upstream.Dead > 0 {
		namesWithParked = append(namesWithParked, queue.Upstream)
	}

	for _, consumer := range cursors.Consumers {
		if err := consumer.ReadLag(ctx, tx, consumer.Name, consumer.Position, now, false); err != nil {
			return err
		}
		lag := health.OldestPending(ctx, tx, consumer.Position, now)
		s.cursors = append(s.cursors, cursor{Consumer: consumer, lag: lag.Seconds()})

		if consumer.Parked+consumer.Dead > 0 {
			namesWithParked = append(namesWithParked, consumer.Name)
		}
	}

	return s.readParkedCounts(ctx, tx, namesWithParked, now)
}

// readLogState reads the log's head and horizon, and the position and lag of the relay. In a mirror,
// the mirror's own cursor takes the place of the relay's.
func (s *snapshot) readLogState(ctx context.Context, tx *sql.Tx, now time.Time) error {
	// A negative token means that the log no longer has a relay.
	const query = `
		SELECT
			max(pruned_through, coalesce((SELECT max(position) FROM outbox), 0)),
			pruned_through,
			r.position,
			r.token >= 0 OR r.name = 'mirror',
			(SELECT created_at FROM outbox WHERE position > r.position ORDER BY position LIMIT 1)
		FROM outlog_meta, outlog_relay r
		WHERE r.name <> 'upstream'
		ORDER BY r.name = 'mirror' DESC
		LIMIT 1`

	var hasRelay bool
	var oldestUnpublishedAt sql.NullInt64
	row := tx.QueryRowContext(ctx, query)
	err := row.Scan(&s.log.head, &s.log.pruned, &s.log.relay, &hasRelay, &oldestUnpublishedAt)
	if err != nil {
		return err
	}
	if !hasRelay {
		return nil
	}

	s.log.relayLags = s.log.head - s.log.relay
	if oldestUnpublishedAt.Valid {
		s.log.relayLag = max(0, now.Sub(time.UnixMicro(oldestUnpublishedAt.Int64)).Seconds())
	}
	return nil
}

// readParkedCounts counts the parked events of the named consumers and relays, by state.
func (s *snapshot) readParkedCounts(ctx context.Context, tx *sql.Tx, names []string, now time.Time) error {
	for _, name := range names {
		for _, state := range delivery.ParkedStates {
			count, oldestAt, err := delivery.ParkedSince(ctx, tx, name, state)
			if err != nil {
				return err
			}
			if count > 0 {
				s.parked = append(s.parked, parked{
					consumer: name,
					state:    state,
					count:    float64(count),
					oldest:   max(0, now.Sub(oldestAt).Seconds()),
				})
			}
		}
	}
	return nil
}
