package outbox

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"

	"outlog/internal/base/damage"
	"outlog/internal/base/human"
	"outlog/store"
)

// An event gets a checksum when it is appended, and every read for a delivery verifies it. The
// column was added by migration 8. Commands must also work on a log that is not migrated yet.

// sqlHasChecksums is true if the table outbox has the column checksum.
const hasChecksums = damage.HasChecksums

// columnsWithChecksum returns the select list that recordFromValues expects.
func (l *Log) checkedColumns() string {
	if l.checksums {
		return columns + `, checksum`
	}
	return columns + `, NULL`
}

// checksumOf returns the checksum of an event that is about to be stored.
func checksumOf(p *prepared, version, createdAt int64) int64 {
	// The values are in the order of recordColumns. The checksum does not cover the two positions.
	return damage.Checksum([]driver.Value{
		nil,
		p.ID,
		p.AggregateType,
		p.AggregateID,
		version,
		nil,
		p.Type,
		int64(p.SchemaVersion),
		p.ContentType,
		p.Payload,
		p.headers,
		createdAt,
	})
}

// repairDamaged tries to restore each record that does not match its checksum, and replaces it in
// the slice. A record that cannot be restored stays marked as damaged.
func (l *Log) repair(ctx context.Context, list []Record) error {
	for i := range list {
		if list[i].RawHeaders != damage.Changed {
			continue
		}

		position := list[i].Position
		err := damage.Repair(ctx, position)
		if errors.Is(err, damage.ErrChanged) {
			continue
		}
		if err != nil {
			return fmt.Errorf("restore the changed event at position %d: %w", position, err)
		}

		restored, err := l.readPage(ctx, position-1, Page{Through: position})
		if err != nil {
			return err
		}
		copy(list[i:i+1], restored)
	}
	return nil
}

// checkOrder returns an error, and marks the database as suspect, unless the positions of the
// records increase. A damaged file can return rows in any order, and a cursor must not follow them.
func (l *Log) checkOrder(after int64, page []Record) error {
	for i := range page {
		if page[i].Position <= after {
			err := damage.Errorf("the log has position %d after position %d", page[i].Position, after)
			damage.Suspect(l.db.Path(), err)
			return err
		}
		after = page[i].Position
	}
	return nil
}

// checkSums compares every event with its checksum.
func checkSums(ctx context.Context, q store.Querier) (string, error) {
	checked, changed, err := damage.CheckEvents(ctx, q)
	if err != nil {
		return "", err
	}

	if len(changed) > 0 {
		return "", damage.Errorf("%s changed on the disk, the first at position %d",
			human.Count(int64(len(changed)), "event has", "events have"), changed[0])
	}
	return human.Count(checked, "event matches its checksum", "events match their checksums"), nil
}
