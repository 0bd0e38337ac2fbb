package capture

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"slices"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/base/pages"
	"outlog/internal/base/sqlcode"
	"outlog/internal/source/appfile"
	"outlog/store"
)

// walk reads the parts of a table that may have changed, a short transaction at a time. It serves
// one shape, and at first suspects the whole table.
type walk struct {
	shape  *shape
	tree   *pages.Tree // nil if every page is a suspect,
	why    string      // for this reason
	schema int64       // the version of the file's schema at the last scan with a tree

	// Without a tree: the rows after cursor are still to be read, and the last part began at previous.
	cursor, previous pages.Bound
}

// part is what one transaction has read: some spans of the table, and all captured rows in them.
type part struct {
	rows
	spans []span
}

// span is the positions after one, up to and including another.
type span struct{ after, through pages.Position }

// first returns the lowest position in the span.
func (s span) first() pages.Position { return s.after + "\x00" }

func (p *part) has(at pages.Position) bool {
	return slices.ContainsFunc(p.spans, func(s span) bool { return s.after < at && at <= s.through })
}

func (p *part) addSpan(s pages.Span) {
	if last := len(p.spans) - 1; last >= 0 && p.spans[last].through == s.After.At {
		p.spans[last].through = s.Through.At
	} else {
		p.spans = append(p.spans, span{s.After.At, s.Through.At})
	}
}

func newWalk(sh *shape) *walk {
	w := &walk{shape: sh, why: sh.unordered}
	if w.why == "" {
		w.tree = pages.New(sh.root, sh.order)
	}
	return w
}

// suspect begins a scan.
func (w *walk) suspect(c pages.Changes) {
	w.cursor = pages.Bound{}
	if w.tree != nil {
		w.tree.Suspect(c)
	}
}

// pending reports whether next has work left.
func (w *walk) pending() bool {
	if w.tree != nil {
		return w.tree.Pending()
	}
	return w.cursor.At != pages.End
}

// forget has some positions read again, even if their pages stay as they are. Without a tree, the
// next scan reads them anyway.
func (w *walk) forget(first, last pages.Position) {
	if w.tree != nil {
		w.tree.Forget(first, last)
	}
}

// repeat has the last part read again, because it was not stored in full.
func (w *walk) repeat(p *part) {
	w.cursor = w.previous
	for _, s := range p.spans {
		w.forget(s.first(), s.through)
	}
}

// next reads the next part, which may be empty. A row that moves during a scan may be in two parts,
// or in none.
func (w *walk) next(ctx context.Context, s *source, into *part) error {
	into.reset()
	into.spans = into.spans[:0]
	if w.tree != nil && w.tree.Sweeping() {
		w.tree.Sweep(s.file)
		return ctx.Err()
	}
	var next walk // only a transaction that succeeds changes w
	err := s.read(ctx, w.shape, func(ctx context.Context, at appfile.Snapshot) (err error) {
		into.reset()
		next, into.spans = *w, into.spans[:0]
		tx := transaction{ctx, at, s, w.shape, into}
		if w.tree == nil {
			next.previous = w.cursor
			next.cursor, err = tx.following(w.cursor, s.limits.partRows)
			return err
		}
		if err := s.beforePages(ctx, at); err != nil {
			return err
		}
		next.tree, err = w.tree.Next(tx, s.limits.partRows)
		if err == nil && next.tree.Costly() { // this scan is complete, and the later ones do without pages
			next = walk{shape: w.shape, why: pages.ErrCostly.Error(), cursor: pages.Bound{At: pages.End}}
		}
		if unclear := errors.Is(err, pages.ErrUnclear); unclear || errors.Is(err, pages.ErrCostly) {
			into.reset()
			next = walk{shape: w.shape, why: err.Error()}
			into.spans = nil
			err = nil
			if unclear {
				err = checkIntegrity(ctx, at, s.Table)
			}
		}
		return err
	})
	if err == nil {
		*w = next
	}
	return err
}

// all calls visit with each part of a whole table.
func (w *walk) all(ctx context.Context, s *source, visit func(*part) error) (err error) {
	for p := new(part); w.pending(); {
		if err = w.next(ctx, s, p); err == nil {
			err = visit(p)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// checkIntegrity returns an error if SQLite finds a table damaged. Its rows must then not be
// compared, because those that SQL cannot reach would count as deleted.
func checkIntegrity(ctx context.Context, q store.Querier, table string) error {
	var verdict string
	err := q.QueryRowContext(ctx, `SELECT * FROM pragma_quick_check(?)`, table).Scan(&verdict)
	if verdict == "ok" || sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR { // the check needs the application's own collation
		return nil
	} else if err != nil {
		return err
	}
	return fmt.Errorf("table %s is damaged; run PRAGMA integrity_check on the file, and restore a backup of it", table)
}

// transaction reads pages and rows for one part.
type transaction struct {
	ctx    context.Context
	at     appfile.Snapshot
	source *source
	shape  *shape
	into   *part
}

// Page is part of pages.Transaction.
func (tx transaction) Page(number uint32) (data []byte, err error) {
	err = tx.at.Scan(tx.ctx, `SELECT data FROM sqlite_dbpage WHERE pgno = ?`, []any{int64(number)}, func(v []driver.Value) bool {
		data, _ = v[0].([]byte)
		return false
	})
	if sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
		err = fmt.Errorf("%w: %v", pages.ErrUnclear, err)
	}
	return data, err
}

// Rows is part of pages.Transaction.
func (tx transaction) Rows(s pages.Span) (count, size int, err error) {
	last, inOrder := []byte(s.After.At), true
	err = tx.scan(s, func(position []byte, _ []driver.Value, bytes int) bool {
		inOrder = string(last) < string(position) && string(position) <= string(s.Through.At)
		last = append(last[:0], position...)
		count++
		size += bytes
		return inOrder
	})
	tx.into.addSpan(s)
	if err != nil {
		return count, size, err
	}
	if !inOrder {
		return count, size, fmt.Errorf("%w: its rows are not in the order of their keys", pages.ErrUnclear)
	}
	return count, size, nil
}

// partBytes limits a part of large rows.
const partBytes = 2 << 20

// following reads about limit rows after a bound, and returns where it has stopped. It never stops
// at a key with NULL, because SQL cannot select the rows after that.
func (tx transaction) following(after pages.Bound, limit int) (pages.Bound, error) {
	s, size := pages.Span{After: after, Through: pages.Bound{At: pages.End}}, 0
	err := tx.scan(s, func(_ []byte, key []driver.Value, bytes int) bool {
		limit--
		size += bytes
		hasRoom := limit > 0 && size < partBytes
		if hasRoom || slices.Contains(key, nil) {
			return true
		}
		s.Through = tx.shape.order.Bound(key)
		return false
	})
	tx.into.addSpan(s)
	if err != nil {
		return s.Through, err
	}
	if s.Through.At == after.At {
		return s.Through, errors.New("a table cannot be read in the order of its key; run PRAGMA integrity_check on the file")
	}
	return s.Through, nil
}

// scan adds the captured rows of a span to the part. It calls more with each row of the table, until
// that returns false.
func (tx transaction) scan(s pages.Span, more func(position []byte, key []driver.Value, bytes int) bool) error {
	sh := tx.shape
	var key []driver.Value
	var position []byte
	reading := true
	for _, c := range sh.spanClauses(s) {
		var passed int64
		err := tx.at.Scan(tx.ctx, sh.selectAll+c.text, c.args, func(values []driver.Value) bool {
			key = sh.orderOf(key[:0], values)
			passed++
			position = sh.order.Append(position[:0], key)
			if c.openEnded && string(position) > string(s.Through.At) {
				reading = false
				return false
			}
			if sh.unfiltered == "" || values[len(values)-1] != nil {
				tx.into.pack(position, values[:len(sh.Columns)], sh.Keys)
			}
			reading = more(position, key, sizeOf(values))
			return reading
		})
		if sh.unfiltered != "" && sqlcode.Of(err)&0xff == sqlite3.SQLITE_ERROR {
			return tx.explainWhereFailure(c, passed, err)
		}
		if err != nil {
			return err
		}
		if !reading {
			return nil
		}
	}
	return nil
}

// explainWhereFailure explains why a query has failed after some number of rows, if the next row can
// be read without Spec.Where.
func (tx transaction) explainWhereFailure(c clause, passed int64, cause error) error {
	sh, explained := tx.shape, cause
	query := sh.unfiltered + c.text + ` LIMIT 1 OFFSET ?`
	err := tx.at.Scan(tx.ctx, query, slices.Concat(c.args, []any{passed}), func(values []driver.Value) bool {
		var one rows
		one.pack(nil, values[:sh.Keys], sh.Keys)
		explained = tx.source.unfit("cannot be filtered by where, which fails for row "+idOf(one.at(0).key())+": "+withoutValues(cause), "correct that row, or make where accept its values and restart")
		return false
	})
	if err != nil {
		return cause
	}
	return explained
}

// orderOf appends the values of a selected row that give it its position.
func (s *shape) orderOf(key, values []driver.Value) []driver.Value {
	for _, at := range s.orderAt {
		key = append(key, values[at])
	}
	return key
}

// sizeOf returns the bytes of the texts and BLOBs among some values.
func sizeOf(values []driver.Value) (size int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			size += len(v)
		case []byte:
			size += len(v)
		}
	}
	return size
}
