package outbox

import (
	"context"
	"fmt"
	"sync/atomic"

	"outlog/store"
)

// shapeCache keeps a copy of outlog_fields up to date. It needs no query for the events that this Log has appended.
// It is nil in a mirror, in the log of `outlog run`, and in a log that is opened for reading.
type shapeCache struct {
	table   atomic.Pointer[shapeTable]
	through atomic.Int64 // The copy has the rows for the events up to this position.
	used    *usedTypes
}

func newShapeCache(table *shapeTable, head int64, used *usedTypes) *shapeCache {
	c := &shapeCache{used: used}
	c.table.Store(table)
	c.through.Store(head)
	return c
}

// tableFor returns a copy that has the row for the event at a position.
func (c *shapeCache) tableFor(ctx context.Context, q store.Querier, position int64) (*shapeTable, error) {
	const query = `SELECT coalesce((SELECT max(id) FROM outlog_fields), 0), ` + sqlLastPosition

	isCurrent := position <= c.through.Load()
	table := c.table.Load()
	if isCurrent {
		return table, nil
	}

	var lastID, head int64
	if err := q.QueryRowContext(ctx, query).Scan(&lastID, &head); err != nil {
		return nil, fmt.Errorf("read the fields of payloads: %w", err)
	}
	if lastID == table.lastID {
		c.through.Store(head)
		return table, nil
	}

	newer, err := readShapes(ctx, q, "")
	if err != nil {
		return nil, err
	}
	if c.table.CompareAndSwap(table, newer) {
		c.through.Store(head)
	}
	return newer, nil
}

// recordAppend notes an event whose row the copy has, if it needs one.
func (c *shapeCache) recordAppend(position int64) {
	if c != nil {
		c.through.CompareAndSwap(position-1, position)
	}
}

// recordWrite notes that the copy lacks a row.
func (c *shapeCache) recordWrite() {
	if c != nil {
		c.through.Store(-1)
	}
}

// attach gives records that a program has read through q their recorded fields. They must be in log order.
func (c *shapeCache) attach(ctx context.Context, q store.Querier, records []Record) error {
	if c == nil || len(records) == 0 {
		return nil
	}

	table, err := c.tableFor(ctx, q, records[len(records)-1].Position)
	if err != nil {
		return err
	}
	table.attach(records, c.used)
	return nil
}

func (t *shapeTable) attach(records []Record, used *usedTypes) {
	for i := range records {
		records[i].fields = t.fieldsOf(&records[i], used)
	}
}
