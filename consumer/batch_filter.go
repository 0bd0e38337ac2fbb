package consumer

import (
	"context"
	"database/sql/driver"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// pageFilter knows which events of a page must not be applied, because they are handled already or must
// wait for a parked event. It finds that out with a few queries for the whole page.
type pageFilter struct {
	handled       map[int64]bool // The keys are positions.
	blocked       map[int64]bool
	parkedInBatch map[outbox.Aggregate]bool
}

func (f *pageFilter) isHandled(event *outbox.Record) bool { return f.handled[event.Position] }

func (f *pageFilter) isBlocked(event *outbox.Record) bool {
	return f.blocked[event.Position] || f.parkedInBatch[event.Aggregate()]
}

// block records that the batch itself has parked an event of an aggregate.
func (f *pageFilter) block(aggregate outbox.Aggregate) {
	if f.parkedInBatch == nil {
		f.parkedInBatch = map[outbox.Aggregate]bool{}
	}
	f.parkedInBatch[aggregate] = true
}

// load finds the events of a page that the batch must not apply: those that are handled already,
// and those that wait for a parked event. It returns errRowChanged if the log has gained an event
// within the page since the page was read, as a mirror's log can.
func (f *pageFilter) load(
	ctx context.Context, tx *store.Tx, opts *Options, row consumerRow, plan *batchPlan, anyParked bool,
) error {
	page := plan.page

	// The inbox is sorted by event id. If it has no id between the page's lowest and highest, no
	// event of the page was applied, and the events need not be looked up one by one.
	lowestID, highestID := page[0].EventID, page[0].EventID
	for i := range page {
		lowestID = min(lowestID, page[i].EventID)
		highestID = max(highestID, page[i].EventID)
	}

	args := []any{opts.Name, row.position, page[len(page)-1].Position}
	var isComplete, overlapsInbox bool
	err := tx.Scan(ctx, selectPageSummary, append(args, lowestID, highestID), func(columns []driver.Value) bool {
		isComplete = plan.isSparse || columns[0] == int64(len(page))
		overlapsInbox = columns[1] != int64(0)
		return true
	})
	if err != nil {
		return err
	}
	if !isComplete {
		return errRowChanged
	}

	// Normally only the inbox has to be searched. But up to aheadThrough, events after the cursor
	// may be parked or discarded too, for example from a time when the consumer had only Do routes.
	if row.aheadThrough > row.position {
		f.handled, err = selectPositions(ctx, tx, selectFinishedOrParked, args)
	} else if overlapsInbox {
		f.handled, err = selectPositions(ctx, tx, selectApplied, args)
	}
	if err != nil {
		return err
	}

	if anyParked {
		f.blocked, err = selectPositions(ctx, tx, selectBlocked[opts.OnDead], args)
	}
	return err
}

func selectPositions(ctx context.Context, tx *store.Tx, query string, args []any) (map[int64]bool, error) {
	positions := map[int64]bool{}
	err := tx.Scan(ctx, query, args, func(columns []driver.Value) bool {
		position, _ := columns[0].(int64)
		positions[position] = true
		return true
	})
	return positions, err
}

// In these queries, ?1 is the consumer, and the page has the positions after ?2 up to ?3.
const (
	fromPage = ` FROM outbox o WHERE position > ?2 AND position <= ?3`

	// Event ids mostly rise, so one search usually shows that the inbox has no event of the page.
	selectPageSummary = `SELECT count(*),
		EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?1 AND event_id BETWEEN ?4 AND ?5)` + fromPage

	selectApplied          = `SELECT position` + fromPage + ` AND ` + parked.InInbox
	selectFinishedOrParked = `SELECT position` + fromPage + ` AND ` + parked.IsFinishedOrParked

	// Nothing can block an aggregate's first event. Its version cannot show that in a mirror, whose
	// source may have forgotten the aggregate.
	selectLaterVersions = `SELECT position` + fromPage + ` AND previous_position > 0`

	andNotDead = ` AND state IN ('retrying', 'delayed', 'running', 'blocked')`
)

// selectBlocked finds the events that wait for a parked one, for each value of OnDead. It makes one index
// search per event, however many events of the aggregate are parked.
//
// With Block, a dead event blocks too, unless it is set aside. The index does not show that, so the query
// reads the dead rows themselves, once for each aggregate of the page.
var selectBlocked = [...]string{
	Skip: selectLaterVersions + ` AND ` + aggregateHasParked("o", andNotDead),
	Block: selectLaterVersions + `
		AND ` + aggregateHasParked("o", "") + `
		AND (` + aggregateHasParked("o", andNotDead) + `
			OR (aggregate_type, aggregate_id) IN (
				SELECT * FROM (SELECT DISTINCT aggregate_type, aggregate_id` + fromPage + ` LIMIT -1) a
				WHERE ` + aggregateHasParked("a", ` AND NOT `+parked.IsSetAside) + `))`,
}

// aggregateHasParked returns an SQL condition that is true if an event's aggregate has a parked
// event. eventAlias names the event's row in the outer query. andCondition restricts the parked
// events that count, and is empty or begins with " AND". The "> 0" keeps SQLite from turning the
// EXISTS into a join.
func aggregateHasParked(eventAlias, andCondition string) string {
	return `EXISTS (
		SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
		WHERE consumer = ?1
			AND aggregate_type = ` + eventAlias + `.aggregate_type
			AND aggregate_id = ` + eventAlias + `.aggregate_id` + andCondition + `) > 0`
}
