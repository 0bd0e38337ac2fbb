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

// An event gets a checksum when it is appended, and every read for a delivery compares it. A log of
// format 7 or older has no such column, and commands use it until its service migrates it.

// hasChecksums is the condition that the log has the column.
const hasChecksums = damage.HasChecksums

// checkedColumns returns the columns for recordOf.
func (l *Log) checkedColumns() string {
	if l.checksums {
		return columns + `, checksum`
	}
	return columns + `, NULL`
}

// checksumOf returns the checksum of an event that is about to be stored.
func checksumOf(p *prepared, version, createdAt int64) int64 {
	return damage.Checksum([]driver.Value{nil, p.ID, p.AggregateType, p.AggregateID, version, nil,
		p.Type, int64(p.SchemaVersion), p.ContentType, p.Payload, p.headers, createdAt})
}

// repair replaces each changed event of a list that can be restored.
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

// checkOrder refuses a page whose positions do not rise. SQLite returns what a damaged page holds, and a
// cursor must not follow that.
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
		return "", damage.Errorf("%s changed on the disk, the first at position %d", human.Count(int64(len(changed)), "event has", "events have"), changed[0])
	}
	return human.Count(checked, "event matches its checksum", "events match their checksums"), nil
}
