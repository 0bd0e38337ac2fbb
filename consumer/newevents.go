package consumer

import (
	"database/sql/driver"
	"encoding/json"

	"outlog/internal/parked"
	"outlog/outbox"
)

// look finds out which events of the page are applied already, and which wait because an
// earlier event of their aggregate is parked. It also proves that the page is all there is:
// a mirror's log also grows below its end.
func (b *run) look() (err error) {
	low, high := b.page[0].EventID, b.page[0].EventID
	for i := range b.page {
		low, high = min(low, b.page[i].EventID), max(high, b.page[i].EventID)
	}
	args := []any{b.c.state.position, b.page[len(b.page)-1].Position, b.c.opts.Name}
	var whole, overlaps bool
	err = b.tx.Scan(b.ctx, selectPage, append(args, low, high), func(v []driver.Value) bool {
		whole, overlaps = v[0] == int64(len(b.page)), v[1] != int64(0)
		return true
	})
	if err == nil && !whole {
		return errChanged
	}
	if err == nil && overlaps {
		b.applied, err = b.positions(selectApplied, args...)
	}
	if err == nil && b.anyParked {
		b.waiting, err = b.positions(selectWaiting[b.c.opts.OnDead], args...)
	}
	return err
}

// positions returns the positions that a query selects.
func (b *run) positions(query string, args ...any) (map[int64]bool, error) {
	set := map[int64]bool{}
	return set, b.tx.Scan(b.ctx, query, args, func(v []driver.Value) bool {
		position, _ := v[0].(int64)
		set[position] = true
		return true
	})
}

// The statements of look, for consumer ?3.
const (
	fromPage = ` FROM outbox o WHERE position > ?1 AND position <= ?2`
	// Ids mostly rise, so one search shows that the inbox has none of a page.
	selectPage    = `SELECT count(*), EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?3 AND event_id BETWEEN ?4 AND ?5)` + fromPage
	selectApplied = `SELECT position` + fromPage + ` AND EXISTS (SELECT 1 FROM outlog_inbox WHERE consumer = ?3 AND event_id = o.event_id) > 0`
)

// selectWaiting makes one search per event, however many events of its aggregate are parked,
// and none for an aggregate's first event. Here and in selectApplied, "> 0" keeps SQLite from
// making a join of the EXISTS.
var selectWaiting = [...]string{Block: waiting(""), Skip: waiting(` AND state IN ('retrying', 'delayed', 'running', 'blocked')`)}

func waiting(states string) string {
	return `SELECT position` + fromPage + ` AND aggregate_version > 1 AND EXISTS (SELECT 1 FROM outlog_parked INDEXED BY outlog_parked_aggregate
		WHERE consumer = ?3 AND aggregate_type = o.aggregate_type AND aggregate_id = o.aggregate_id` + states + `) > 0`
}

// fresh applies one event of the log, or parks it behind an earlier one of its aggregate,
// or starts its external effect. passed: the cursor may move over it.
func (b *run) fresh(it *item) (passed bool, err error) {
	if !it.route.exists() || b.applied[it.Position] {
		return true, nil
	}
	wait := it.Wait(b.now)
	switch {
	case b.waiting[it.Position] || b.line[it.Aggregate()]:
		return true, b.setAside(it, parked.Wait{State: parked.Blocked, Reason: "waits for an earlier event of its aggregate"})
	case wait > 0:
		return true, b.setAside(it, parked.Wait{State: parked.Delayed, For: wait, Reason: outbox.WaitsForTime})
	case it.route.do != nil && len(b.progress.effects) >= b.effects:
		b.progress.full = true
		return false, nil
	case it.route.do != nil || b.mark:
		if err := b.setAside(it, parked.Wait{State: parked.Running}); err != nil {
			return false, err
		}
		it.isParked, it.fresh = true, true
		return true, b.start(it)
	}
	if ok, err := b.handle(it); err != nil || !ok {
		return err == nil && b.progress.failure.parks(), err
	}
	b.inbox = append(b.inbox, it.Position)
	return true, nil
}

// setAside parks a fresh event without an attempt.
func (b *run) setAside(it *item, w parked.Wait) error {
	b.anyParked = true
	if w.State != parked.Running {
		b.progress.parked++
	}
	if b.line == nil {
		b.line = map[outbox.Aggregate]bool{}
	}
	b.line[it.Aggregate()] = true
	return b.c.queue.Park(b.ctx, b.tx, &it.Record, w)
}

// writeInbox writes the inbox rows of the fresh events. One statement for all costs half
// of one for each.
func (b *run) writeInbox() error {
	if len(b.inbox) == 0 {
		return nil
	}
	list, err := json.Marshal(b.inbox)
	if err == nil {
		_, err = b.tx.ExecContext(b.ctx, `INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
			SELECT ?, event_id, position, ? FROM json_each(?) CROSS JOIN outbox ON position = value`, b.c.opts.Name, b.now.UnixMicro(), string(list))
	}
	return err
}
