package retention

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"math"
	"time"

	"outlog/internal/base/pages"
	"outlog/internal/base/private"
	"outlog/store"
)

// SQLite overwrites a row that is deleted or changed. But when it moves rows between pages, it
// leaves old copies in the pages' unused space, and those copies outlive the rows. Erasure zeroes
// that space in every page of the file, so it needs no list of the tables with personal data.

// eraseBlockBytes is the size of the blocks in which the file is erased. Each block needs at most
// one transaction.
const blockBytes = 512 << 10

// Erase overwrites the remains of deleted and changed rows in the whole file. It reads every page,
// and writes only the pages that have such remains.
func Erase(ctx context.Context, db *store.DB) error {
	e := eraser{db: db, pace: &pace{database: db.Path()}, dirty: true}
	return e.advance(ctx, math.MaxInt64)
}

// eraser erases the file block by block, and wraps around when it reaches the first page. It works
// backwards, because a file that shrinks moves its last pages towards the beginning.
type eraser struct {
	db   *store.DB
	pace *pace

	// nextPage is the highest page of the next block. Zero means the last page of the file.
	next uint32
	// fileChanged is true if the file was written since the last call of advance.
	dirty bool
	// pagesLeft counts the pages that have not been visited since the last change.
	left int64
}

// pending reports whether a page may have changed since its last visit.
func (e *eraser) pending() bool { return e.dirty || e.left > 0 }

// advance erases pending pages until none is left, or until it has read about budgetBytes.
func (e *eraser) advance(ctx context.Context, bytes int64) error {
	for bytes > 0 && e.pending() {
		file, err := readFile(ctx, private.Reader(e.db))
		if err != nil {
			return err
		}

		if e.dirty {
			e.dirty = false
			e.left = int64(file.PageCount)
		}
		if e.next == 0 || e.next > file.PageCount {
			e.next = file.PageCount
		}

		count := min(e.next, blockBytes/file.PageSize)
		if err := e.eraseBlock(ctx, file, e.next-count+1, e.next); err != nil {
			return fmt.Errorf("erase the remains of deleted rows: %w", err)
		}

		e.next -= count
		e.left -= int64(count)
		bytes -= int64(count * file.PageSize)
	}
	return nil
}

// eraseBlock erases the pages from first to last. It examines them on a read connection, so that it
// blocks other writers only while it rewrites the pages that have remains.
func (e *eraser) eraseBlock(ctx context.Context, file pages.Header, first, last uint32) error {
	var found []uint32
	for number := first; number <= last; number++ {
		data, err := readPage(ctx, private.Reader(e.db), number)
		if err != nil {
			return err
		}
		if file.ZeroUnusedSpace(number, data) {
			found = append(found, number)
		}
	}
	if len(found) == 0 {
		return ctx.Err()
	}

	began := time.Now()
	if err := update(ctx, e.db, func(tx *store.Tx) error { return erasePages(ctx, tx, found) }); err != nil {
		return err
	}
	return e.pace.pause(ctx, time.Since(began))
}

// erasePages zeroes the unused space of the given pages. It reads them again inside tx, because
// they may have changed since they were examined.
func erasePages(ctx context.Context, tx *store.Tx, numbers []uint32) error {
	file, err := readFile(ctx, tx)
	if err != nil {
		return err
	}

	for _, number := range numbers {
		data, err := readPage(ctx, tx, number)
		if err != nil {
			return err
		}
		if !file.ZeroUnusedSpace(number, data) {
			continue
		}

		if _, err := tx.ExecContext(ctx, `UPDATE sqlite_dbpage SET data = ? WHERE pgno = ?`, data, number); err != nil {
			return fmt.Errorf("write page %d: %w", number, err)
		}
	}
	return nil
}

// scanner is a private.ReadPool or a *store.Tx.
type scanner interface {
	Scan(ctx context.Context, query string, args []any, row func([]driver.Value) bool) error
}

func readFile(ctx context.Context, from scanner) (pages.Header, error) {
	first, err := readPage(ctx, from, 1)
	if err != nil {
		return pages.Header{}, err
	}

	file := pages.ParseHeader(first)
	if file.PageCount == 0 {
		return file, errors.New("the database header has no valid page count")
	}
	return file, nil
}

// readPage returns the content of a page, or nil for a page beyond the end of the file.
func readPage(ctx context.Context, from scanner, number uint32) (data []byte, err error) {
	const query = `SELECT data FROM sqlite_dbpage WHERE pgno = ?`
	err = from.Scan(ctx, query, []any{int64(number)}, func(v []driver.Value) bool {
		data, _ = v[0].([]byte)
		return false
	})
	if err != nil {
		return nil, fmt.Errorf("read page %d: %w", number, err)
	}
	return data, nil
}

// deletePermanently runs a transaction that deletes data. It then notifies the store, which soon
// makes a WAL checkpoint so that the old pages are overwritten on disk.
func erasing(ctx context.Context, db *store.DB, do func(*store.Tx) error) error {
	defer private.NotifyErased(db)
	return update(ctx, db, do)
}
