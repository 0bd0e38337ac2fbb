package retention

import (
	"cmp"
	"context"
	"database/sql/driver"
	"fmt"
	"hash/maphash"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// Records outlive the events that they describe: the version of each aggregate, and the identity of
// each imported row and posted event. Forgetting deletes those whose events are all pruned and old.
// No index leads to them, because it would cost a page for each event, so it reads the whole tables.

// mark says that no event up to a position was appended after a time.
type mark struct{ through, newestAt int64 }

// markShare bounds the period that one mark covers, as a share of its age.
const markShare = 32

// noteAge adds a mark for events that pruning passes.
func noteAge(ctx context.Context, tx *store.Tx, events []outbox.Extent) error {
	var newest int64
	now := tx.Now().UnixMicro()
	for _, e := range events {
		newest = max(newest, e.CreatedAt.UnixMicro())
	}
	_, err := tx.ExecContext(ctx, `
		INSERT INTO outlog_pruned_times (through, newest_at)
		VALUES (?1, min(?3, max(?2, coalesce((SELECT newest_at FROM outlog_pruned_times ORDER BY through DESC LIMIT 1), 0))));
		DELETE FROM outlog_pruned_times WHERE through = (SELECT through FROM outlog_pruned_times ORDER BY through DESC LIMIT 1 OFFSET 1)
		   AND ?2 - (SELECT newest_at FROM outlog_pruned_times ORDER BY through DESC LIMIT 1 OFFSET 2) < (?3 - ?2) / ?4`,
		events[len(events)-1].Position, newest, now, markShare)
	return err
}

// markBefore returns the last mark whose events are all older than a time, or the zero mark.
func markBefore(ctx context.Context, q store.Querier, t time.Time) (m mark, err error) {
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT through, newest_at FROM outlog_pruned_times WHERE newest_at <= ? ORDER BY through DESC LIMIT 1`, t.UnixMicro()),
		&m.through, &m.newestAt)
	return m, err
}

// PrunedSince returns a pruned position that the log has reached soon after a time, and when. The
// position is 0 if none is known.
func PrunedSince(ctx context.Context, q store.Querier, t time.Time) (through int64, at time.Time, err error) {
	var micros int64
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT through, newest_at FROM outlog_pruned_times WHERE newest_at >= ? ORDER BY through LIMIT 1`, t.UnixMicro()), &through, &micros)
	return through, time.UnixMicro(micros), err
}

// NewestPruned returns when the newest pruned event was appended, or the zero time if nothing was pruned.
// A log that was pruned without marks knows only the time in that event's id.
func NewestPruned(ctx context.Context, q store.Querier) (time.Time, error) {
	var micros int64
	if err := q.QueryRowContext(ctx, `SELECT max(pruned_created_at, coalesce((SELECT max(newest_at) FROM outlog_pruned_times), 0)) FROM outlog_meta`).Scan(&micros); err != nil {
		return time.Time{}, err
	}
	if micros == 0 {
		return time.Time{}, nil
	}
	return time.UnixMicro(micros), nil
}

// records is a table of records.
type records struct {
	table string
	key   []string
	// old is the condition that a record r is not newer than the mark with ?1 as its position
	// and ?2 as its time.
	old string
	// event is the column that has a record's event id as bytes, which SQL cannot compare; else NULL.
	event string
	// clear has the assignments that remove the texts of a record that stays; "" if it is deleted.
	clear string
}

// A skipped row has no event id. Its record stays, so that the row is never sent.
var recordTables = []records{{
	table: "outlog_aggregates", key: []string{"aggregate_type", "aggregate_id"}, event: "NULL",
	old: `last_position <= ?1 AND NOT EXISTS (SELECT 1 FROM outbox WHERE position = r.last_position)`,
}, {
	table: "intake_posted", key: []string{"key"}, event: "NULL",
	old: `received_at <= ?2 + 1000000 AND NOT EXISTS (SELECT 1 FROM outbox WHERE event_id = r.event_id)`,
}, {
	table: "intake_imported", key: []string{"key", "scope", "content"}, event: "event_id",
	old: `event_id IS NOT NULL AND coalesce(read_s, (SELECT read_s FROM intake_undated)) <= ?2 / 1000000 + 1`,
}}

// forget deletes the records up to a mark, and returns how many. It also clears the texts that are
// about those events, or were written before a time.
func forget(ctx context.Context, db *store.DB, m mark, written time.Time, p *pace) (n int64, err error) {
	if err := forgetTexts(ctx, db, m, written, p); err != nil {
		return 0, err
	}
	if m.through == 0 {
		return 0, nil
	}
	for _, t := range recordTables {
		deleted, err := t.forget(ctx, db, m, p)
		n += deleted
		if err != nil {
			return n, err
		}
	}
	err = db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `DELETE FROM outlog_pruned_times WHERE through < ?`, m.through)
		return err
	})
	if err != nil {
		return n, err
	}
	return n, giveBack(ctx, db, p)
}

// forget sweeps the table, if the log has it, and returns how many records were old.
func (t records) forget(ctx context.Context, db *store.DB, m mark, p *pace) (int64, error) {
	has, err := parked.HasTable(ctx, private.Reader(db), t.table)
	s := sweep{records: t, db: db, mark: m}
	if has && t.event != "NULL" {
		s.rows, err = readLedger(ctx, db)
	}
	if err != nil {
		return s.deleted, fmt.Errorf("forget old records in %s: %w", t.table, err)
	}
	if has {
		err = p.repeat(ctx, func() (bool, error) { return s.next(ctx) })
	}
	if err != nil {
		return s.deleted, fmt.Errorf("forget old records in %s: %w", t.table, err)
	}
	return s.deleted, nil
}

// action returns the beginning of the statement that forgets a record r.
func (t records) action() string {
	if t.clear == "" {
		return `DELETE FROM ` + t.table + ` AS r`
	}
	return `UPDATE ` + t.table + ` AS r SET ` + t.clear
}

// sweep goes through one table in the order of its key.
type sweep struct {
	records
	mark
	db      *store.DB
	rows    ledger
	after   []any // the last key that was examined
	deleted int64
}

// candidate is a record that was old when it was read.
type candidate struct {
	key     []any
	eventID string // "" unless the table has the column event
}

// next examines up to chunkRows records, and reports whether there may be more.
func (s *sweep) next(ctx context.Context) (more bool, err error) {
	key, values := strings.Join(s.key, ", "), strings.Join([]string{"?3", "?4", "?5"}[:len(s.key)], ", ")
	query := `SELECT ` + s.old + `, ` + s.event + `, ` + key + ` FROM ` + s.table + ` r`
	if s.after != nil {
		query += ` WHERE (` + key + `) > (` + values + `)`
	}
	var old []candidate
	var seen int
	err = private.Reader(s.db).Scan(ctx, query+` ORDER BY `+key, append([]any{s.through, s.newestAt}, s.after...), func(v []driver.Value) bool {
		c := candidate{key: make([]any, len(s.key))}
		for i := range c.key {
			c.key[i] = v[2+i]
		}
		if id, ok := v[1].([]byte); ok {
			c.eventID = ulid.ULID(id).String()
		}
		s.after = c.key
		if v[0] == int64(1) && !s.rows.mayHave(c.eventID) {
			old = append(old, c)
		}
		seen++
		return seen < chunkRows
	})
	if err != nil {
		return false, err
	}
	if len(old) == 0 {
		return seen == chunkRows, nil
	}
	var deleted int64
	err = erasing(ctx, s.db, func(tx *store.Tx) error {
		deleted = 0
		statement := fmt.Sprintf(`%s WHERE (%s) = (%s) AND %s AND NOT EXISTS (SELECT 1 FROM outbox WHERE event_id = ?%d)`, s.action(), key, values, s.old, len(s.key)+3)
		for _, c := range old {
			n, err := store.Affected(tx.ExecContext(ctx, statement, append(append([]any{s.through, s.newestAt}, c.key...), c.eventID)...))
			deleted += n
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		s.deleted += deleted
	}
	return seen == chunkRows, err
}

// ledger is a Bloom filter of the events whose rows are still in an application's table. A false match
// keeps a record until a later sweep, which has another seed.
type ledger struct {
	seed maphash.Seed
	bits []byte
}

// ledgerBytes is the size of a ledger. With a million rows, 3 % of all other events match.
const ledgerBytes = 4 << 20

func (l ledger) bit(eventID string) (*byte, byte) {
	h := maphash.String(l.seed, eventID)
	return &l.bits[h>>3%ledgerBytes], 1 << (h % 8)
}

func (l ledger) mayHave(eventID string) bool {
	if l.bits == nil {
		return false
	}
	b, bit := l.bit(eventID)
	return *b&bit != 0
}

func readLedger(ctx context.Context, db *store.DB) (ledger, error) {
	l := ledger{maphash.MakeSeed(), make([]byte, ledgerBytes)}
	err := private.Reader(db).Scan(ctx, `SELECT event_id FROM intake_rows`, nil, func(v []driver.Value) bool {
		id, _ := v[0].(string)
		b, bit := l.bit(id)
		*b |= bit
		return ctx.Err() == nil
	})
	return l, cmp.Or(err, ctx.Err())
}

// MeasureRecords returns the size of the records that forgetting can delete, and the number of rows and
// posted events among them. It reads all their pages.
func MeasureRecords(ctx context.Context, q store.Querier) (bytes, events int64, err error) {
	for i, t := range recordTables {
		var size, cells int64
		if _, err := store.Found(q.QueryRowContext(ctx, `SELECT pgsize, ncell FROM dbstat WHERE name = ? AND aggregate = 1`, t.table), &size, &cells); err != nil {
			return 0, 0, fmt.Errorf("measure %s: %w", t.table, err)
		}
		bytes += size
		if i > 0 {
			events += cells
		}
	}
	return bytes, events, nil
}
