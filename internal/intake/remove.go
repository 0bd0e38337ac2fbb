package intake

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"time"

	"outlog/store"
)

// Each removal is a write to another program's file. So there is one a second at most,
// and fewer while other programs are in the way.
const (
	removeMin = time.Second
	removeMax = 10 * time.Second
)

// removeAtOnce bounds how many rows a removal deletes while new ones wait.
const removeAtOnce = 2000

// removal is what was last removed, and when to do it again.
type removal struct {
	due     time.Time
	pause   time.Duration // grows each time a removal meets another program; otherwise removeMin
	through Place         // the intake's place when all earlier rows had been removed
}

// untilRemoval returns the time until rows are to be removed, 0 if there are none.
func (in *Intake) untilRemoval() time.Duration {
	if in.opts.Keep || in.place == in.removal.through {
		return 0
	}
	return max(time.Until(in.removal.due), 1)
}

// remove deletes from the source the rows that are in the log, if a removal is due.
// It reports whether it has read the source.
func (in *Intake) remove(ctx context.Context) (read bool, err error) {
	if in.untilRemoval() != 1 {
		return false, nil
	}
	r := &in.removal
	n, inTheWay, err := Trim(ctx, in.db, in.source, removeAtOnce)
	switch {
	case err != nil || inTheWay:
		r.pause = min(max(2*r.pause, removeMin), removeMax)
	case n < removeAtOnce:
		r.through = in.place
		fallthrough
	default:
		r.pause = removeMin
	}
	r.due = time.Now().Add(r.pause)
	in.update(func(s *Status) { s.Removed += n })
	return true, err
}

// Trim deletes rows from the source that have come in, at least limit of them if there
// are as many, and returns how many it has deleted. inTheWay reports that it ended early
// because another program was using the source. The newest row stays, because the next
// start finds its place by it; so do rows that are held, because the application may
// correct them.
func Trim(ctx context.Context, db *store.DB, source Source, limit int64) (n int64, inTheWay bool, err error) {
	var place Place
	found, err := store.Found(db.Reader().QueryRowContext(ctx, `SELECT number FROM intake_sources WHERE name = ?`, source.Name()), &place.Number)
	if err != nil || !found {
		return 0, false, err
	}
	synced := false
	for at := (Place{}); ctx.Err() == nil && n < limit; {
		b, err := source.Read(ctx, at)
		if err != nil {
			return n, false, err
		}
		taken, err := removable(ctx, db, b.Rows, place.Number)
		if err != nil {
			return n, false, err
		}
		if len(taken) > 0 {
			if !synced { // rows deleted from the source must be durable in the log
				if err := db.Sync(); err != nil {
					return n, false, err
				}
				synced = true
			}
			removed, err := source.Remove(ctx, taken)
			n += int64(removed)
			if err != nil {
				return n, false, fmt.Errorf("remove taken rows: %w", err)
			}
			if removed == 0 {
				return n, true, nil
			}
		}
		if len(b.Rows) == 0 || b.Rows[len(b.Rows)-1].Number >= place.Number {
			return n, false, nil
		}
		at = b.Rows[len(b.Rows)-1].Place
	}
	return n, false, nil
}

// removable returns the rows before a number that have come in and are not held.
func removable(ctx context.Context, db *store.DB, rows []Row, before int64) ([]Place, error) {
	var ids []byte
	names := []string{}
	for i := range rows {
		if rows[i].Number >= before {
			break
		}
		id := eventID(rows[i].Key, rows[i].CreatedAt)
		ids, names = append(ids, id[:]...), append(names, id.String())
	}
	list, err := json.Marshal(names)
	if err != nil {
		return nil, err
	}
	return store.All(ctx, db.Reader(), func(found *sql.Rows, p *Place) error {
		var i int
		err := found.Scan(&i)
		*p = rows[i].Place
		return err
	}, selectRemovable, string(list), ids)
}

// selectRemovable takes ids as a JSON array and as one BLOB of 16 bytes each, and returns
// indexes. It is one statement for all rows, because new rows wait meanwhile.
const selectRemovable = `SELECT j.key FROM json_each(?1) j CROSS JOIN intake_known k ON k.event_id = substr(?2, 1 + 16 * j.key, 16)
	WHERE NOT EXISTS (SELECT 1 FROM intake_held WHERE event_id = j.value AND state <> 'discarded')`
