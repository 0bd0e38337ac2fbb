package capture

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"outlog/internal/source/captured"
	"outlog/outbox"
	"outlog/store"
)

// Log is where events go. A *node.Node is one.
type Log interface {
	Store() *store.DB
	// Append fails if the disk budget is used up, even without events.
	Append(ctx context.Context, tx outbox.Execer, events ...outbox.Event) ([]outbox.Appended, error)
}

// tableCopy is the copy of one table in the log's database. Only the goroutine that scans writes it.
type tableCopy struct {
	log       Log
	db        *store.DB
	source    int64
	layouts   []captured.Layout
	synced    int64         // the number of reads when the application's file was last synced
	importing time.Duration // spent on rows that have changed, which does not count as scanning
}

// copiedRow is a row of capture_rows.
type copiedRow struct {
	id     string
	chunk  int64
	layout int64
	data   []byte
}

// stateOf unpacks a row of the copy.
func (c *tableCopy) stateOf(r *copiedRow) (state, error) {
	values := unpack(r.data)
	if r.layout < 0 || r.layout >= int64(len(c.layouts)) || len(values) != len(c.layouts[r.layout].Columns) {
		return state{}, errors.New("its copy is damaged; restore a backup, or take the table out of capture, delete its copy with `outlog capture remove TABLE`, and list it again")
	}
	return state{c.layouts[r.layout], values}, nil
}

// use stores the layouts of a plan, if they differ from the stored ones. After a rename every chunk
// must be compared, because the same values under the same names may be a change.
func (c *tableCopy) use(ctx context.Context, stored []captured.Layout, p plan) error {
	if c.layouts = p.layouts; reflect.DeepEqual(stored, p.layouts) {
		return nil
	}
	return c.update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET layouts = ?2 WHERE id = ?1;
			UPDATE capture_chunks SET hash = NULL WHERE source = ?1 AND ?3`, c.source, jsonList(p.layouts), p.renames)
		return err
	})
}

// set changes the table's record. The arguments begin at ?2.
func (c *tableCopy) set(ctx context.Context, assignments string, args ...any) error {
	return c.update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE capture_tables SET `+assignments+` WHERE id = ?1`, append([]any{c.source}, args...)...)
		return err
	})
}

const selectCopied = `SELECT id, chunk, layout, data FROM capture_rows WHERE source = ? AND `

// A list of copied rows has at most so many, and ends after so many bytes.
const (
	listRows  = 256
	listBytes = 1 << 20
)

// list returns the first rows that a query selects.
func list(ctx context.Context, q store.Querier, query string, args ...any) (found []*copiedRow, err error) {
	rows, err := q.QueryContext(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for size := 0; size < listBytes && len(found) < listRows && rows.Next(); {
		r := new(copiedRow)
		if err := rows.Scan(&r.id, &r.chunk, &r.layout, &r.data); err != nil {
			return nil, err
		}
		found, size = append(found, r), size+len(r.data)
	}
	return found, rows.Err()
}

// missing returns the next rows that are in no chunk.
func (c *tableCopy) missing(ctx context.Context, after string) ([]*copiedRow, error) {
	return list(ctx, c.db.Reader(), selectCopied+`chunk = 0 AND id > ? ORDER BY id`, c.source, after)
}

// inChunk returns the ids of a chunk's rows: by their data if they have the layout, and the others.
func (c *tableCopy) inChunk(ctx context.Context, chunk, layout int64) (same map[string]string, others []string, err error) {
	same = map[string]string{}
	err = c.db.Scan(ctx, `SELECT id, iif(layout = ?, data, NULL) FROM capture_rows WHERE source = ? AND chunk = ?`, []any{layout, c.source, chunk}, func(v []driver.Value) bool {
		if data, ok := v[1].([]byte); ok {
			same[string(data)] = v[0].(string)
		} else {
			others = append(others, v[0].(string))
		}
		return true
	})
	return same, others, err
}

// load returns the rows with the given ids.
func (c *tableCopy) load(ctx context.Context, ids []string) (map[string]*copiedRow, error) {
	found := map[string]*copiedRow{}
	if len(ids) == 0 {
		return found, nil
	}
	return found, c.db.Scan(ctx, selectByID, []any{c.source, jsonList(ids)}, func(v []driver.Value) bool {
		found[v[0].(string)] = &copiedRow{v[0].(string), v[1].(int64), v[2].(int64), v[3].([]byte)}
		return true
	})
}

// selectByID selects the rows of table ?1 whose ids are in the list ?2.
const selectByID = `SELECT r.id, chunk, layout, data FROM json_each(?2) e CROSS JOIN capture_rows r INDEXED BY capture_rows_id ON source = ?1 AND r.id = e.value`

// count returns how many of the ids the copy has.
func (c *tableCopy) count(ctx context.Context, ids []string) (n int64, err error) {
	err = c.db.Reader().QueryRowContext(ctx, `SELECT count(*) FROM (`+selectByID+`)`, c.source, jsonList(ids)).Scan(&n)
	return n, err
}

func jsonList[T string | captured.Layout](items []T) string {
	text, _ := json.Marshal(items) // these types cannot fail
	return string(text)
}

// sizes returns how many rows are in no chunk, and how many the copy has.
func (c *tableCopy) sizes(ctx context.Context) (missing, all int64, err error) {
	err = c.db.Reader().QueryRowContext(ctx, `SELECT (SELECT count(*) FROM capture_rows WHERE source = ?1 AND chunk = 0), row_count FROM capture_tables WHERE id = ?1`, c.source).Scan(&missing, &all)
	return missing, all, err
}

// hashes returns the hash of each chunk. It is zero if the chunk must be compared.
func (c *tableCopy) hashes(ctx context.Context) (map[int64]chunkHash, error) {
	all := map[int64]chunkHash{}
	err := c.db.Scan(ctx, `SELECT chunk, hash FROM capture_chunks WHERE source = ?`, []any{c.source}, func(v []driver.Value) bool {
		var h chunkHash
		stored, _ := v[1].([]byte)
		copy(h[:], stored)
		all[v[0].(int64)] = h
		return true
	})
	return all, err
}

// batch is what one transaction stores.
type batch struct {
	began  time.Time
	events []outbox.Event
	edits  []edit
	// The chunk that was compared, its new hash, and the ids of the rows that have left it.
	chunk int64
	hash  []byte
	left  []string
}

// edit replaces a row of the copy. old is nil for a new row, and now for a deleted one.
type edit struct{ old, now *copiedRow }

// store writes a batch. A chunk's hash always describes the rows that the copy has in that chunk.
func (c *tableCopy) store(ctx context.Context, tx *store.Tx, b batch) error {
	_, err := c.log.Append(ctx, tx, b.events...)
	exec := func(query string, args ...any) {
		if err == nil {
			_, err = tx.ExecContext(ctx, query, append([]any{c.source}, args...)...)
		}
	}
	growth, spoiled := 0, map[int64]bool{noChunk: true, b.chunk: true}
	for _, e := range b.edits {
		switch {
		case e.old == nil:
			growth++
			exec(`INSERT INTO capture_rows (source, chunk, id, layout, data) VALUES (?, ?, ?, ?, ?)`, e.now.chunk, e.now.id, e.now.layout, e.now.data)
		case e.now == nil:
			growth--
			exec(`DELETE FROM capture_rows WHERE source = ? AND chunk = ? AND id = ?`, e.old.chunk, e.old.id)
		default:
			exec(`UPDATE capture_rows SET chunk = ?4, layout = ?5, data = ?6 WHERE source = ?1 AND chunk = ?2 AND id = ?3`, e.old.chunk, e.old.id, e.now.chunk, e.now.layout, e.now.data)
		}
		if e.old != nil && !spoiled[e.old.chunk] {
			spoiled[e.old.chunk] = true
			exec(`UPDATE capture_chunks SET hash = NULL WHERE source = ? AND chunk = ?`, e.old.chunk)
		}
	}
	for _, id := range b.left { // no edit is about these
		exec(`UPDATE capture_rows SET chunk = 0 WHERE source = ? AND chunk = ? AND id = ?`, b.chunk, id)
	}
	if b.chunk != noChunk {
		exec(`REPLACE INTO capture_chunks (source, chunk, hash) VALUES (?, ?, ?)`, b.chunk, sql.Null[[]byte]{V: b.hash, Valid: b.hash != nil})
	}
	if growth != 0 {
		exec(`UPDATE capture_tables SET row_count = row_count + ?2 WHERE id = ?1`, growth)
	}
	return err
}

// dissolve forgets chunks that the table no longer has, and leaves their rows in no chunk.
func (c *tableCopy) dissolve(ctx context.Context, chunks []int64) error {
	for _, chunk := range chunks {
		err := c.update(ctx, func(tx *store.Tx) error {
			_, moved := tx.ExecContext(ctx, `UPDATE capture_rows SET chunk = 0 WHERE source = ? AND chunk = ?`, c.source, chunk)
			_, err := tx.ExecContext(ctx, `DELETE FROM capture_chunks WHERE source = ? AND chunk = ?`, c.source, chunk)
			return errors.Join(moved, err)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// syncAfter calls sync, unless nothing was read since the last call.
func (c *tableCopy) syncAfter(reads int64, sync func() error) error {
	if reads == c.synced {
		return nil
	}
	if err := sync(); err != nil {
		return err
	}
	c.synced = reads
	return nil
}

// update runs a transaction that does not wait for the disk. A power cut undoes events and copy
// together, and the next scan finds the same differences.
func (c *tableCopy) update(ctx context.Context, do func(*store.Tx) error) error {
	if err := c.db.UpdateLazy(ctx, do); err != nil {
		return fmt.Errorf("its changes cannot be stored: %w", err)
	}
	return nil
}
