package timers

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"outlog/internal/base/human"
	"outlog/internal/base/logrow"
	"outlog/internal/base/ownheader"
	"outlog/outbox"
	"outlog/store"
)

// Before the migration that added the timers, an event waited behind a delayed one of its aggregate. An application
// may rely on that, so the upgrade's start and `outlog check` name the types that did wait.

// IsJustUpgraded reports whether the last event of a migrated log is older than the timers.
func IsJustUpgraded(ctx context.Context, q store.Querier) (bool, error) {
	const query = `SELECT 1 WHERE ` + logrow.WaitedThroughSQL + ` = (SELECT max(position) FROM outbox)`
	return store.Found(q.QueryRowContext(ctx, query), new(int))
}

// lastWaitedPosition returns the position up to which events may have waited.
func lastWaitedPosition(ctx context.Context, q store.Querier) (position int64, err error) {
	const selectIsMigrated = `SELECT 1 FROM sqlite_schema WHERE name = 'outlog_timers'`

	isMigrated, err := store.Found(q.QueryRowContext(ctx, selectIsMigrated), new(int))
	if err != nil {
		return 0, err
	}
	if !isMigrated {
		return math.MaxInt64, nil
	}
	err = q.QueryRowContext(ctx, `SELECT `+logrow.WaitedThroughSQL).Scan(&position)
	return position, err
}

// WholeLog is the limit with which OrderWarning searches all events.
const WholeLog int64 = math.MaxInt64

// OrderWarning names the types that have waited behind a delayed event, among the last limit positions of a log.
// It returns "" if none has. The log need not be migrated.
func OrderWarning(ctx context.Context, q store.Querier, limit int64) (string, error) {
	const maxNamed = 20

	waits, err := findWaits(ctx, q, limit)
	if err != nil {
		return "", fmt.Errorf("find the events that have waited behind delayed ones: %w", err)
	}
	if len(waits) == 0 {
		return "", nil
	}

	named := strings.Join(waits[:min(len(waits), maxNamed)], ", ")
	if len(waits) > maxNamed {
		named += fmt.Sprintf(", and %d more", len(waits)-maxNamed)
	}
	return "a new event no longer waits behind a delayed event of its aggregate, as these did before the upgrade: " + named +
		"; if that order matters, let the later event supersede the delayed one, or give it a later not_before", nil
}

// loggedEvent is what findWaits needs of an event. Its times are Unix microseconds, and 0 without their header.
type loggedEvent struct {
	aggregate                          outbox.Aggregate
	eventType                          string
	createdAt, notBefore, supersedesAt int64
}

// findWaits returns sorted phrases such as "OrderCancelled behind OrderPlaced".
func findWaits(ctx context.Context, q store.Querier, limit int64) ([]string, error) {
	query := `
		SELECT aggregate_type, aggregate_id, type, created_at, ` + headerTimeSQL(outbox.NotBefore) + `, ` + headerTimeSQL(ownheader.Supersedes) + `
		FROM outbox
		WHERE position > (SELECT max(position) FROM outbox) - ? AND position <= ?
		ORDER BY position`

	through, err := lastWaitedPosition(ctx, q)
	if err != nil {
		return nil, err
	}
	rows, err := q.QueryContext(ctx, query, limit, through)
	if err != nil {
		return nil, err
	}
	defer rows.Close()

	finder := waitFinder{blockers: map[outbox.Aggregate]loggedEvent{}, waits: map[string]bool{}}
	for rows.Next() {
		if err := finder.scan(rows); err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Keys(finder.waits)), rows.Err()
}

func headerTimeSQL(name string) string {
	return `coalesce(CASE WHEN instr(headers, '"` + name + `"') AND json_valid(headers)
		THEN CAST(unixepoch(headers ->> '` + name + `', 'subsec') * 1000000 AS INTEGER) END, 0)`
}

// waitFinder follows the events of a log in their order.
type waitFinder struct {
	blockers map[outbox.Aggregate]loggedEvent // the delayed event of each aggregate that is due last
	waits    map[string]bool
}

func (f *waitFinder) scan(rows *sql.Rows) error {
	var event loggedEvent
	err := rows.Scan(&event.aggregate.Type, &event.aggregate.ID, &event.eventType, &event.createdAt, &event.notBefore, &event.supersedesAt)
	if err != nil {
		return err
	}

	blocker := f.blockers[event.aggregate]
	isSuperseded := event.supersedesAt != 0 && event.supersedesAt < blocker.notBefore
	switch {
	case max(event.createdAt, event.notBefore) < blocker.notBefore && !isSuperseded:
		f.waits[human.Printable(event.eventType)+" behind "+human.Printable(blocker.eventType)] = true
	case event.notBefore > event.createdAt:
		f.blockers[event.aggregate] = event
	default:
		delete(f.blockers, event.aggregate)
	}
	return nil
}
