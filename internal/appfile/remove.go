package appfile

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	sqlite3 "modernc.org/sqlite/lib"

	"outlog/internal/intake"
	"outlog/store"
)

// removeRows is how many rows a transaction deletes: programs that want to read wait
// for its end.
const removeRows = 100

// Remove deletes rows from the table, in short transactions, as long as no other process
// reads the file. Otherwise SQLite would refuse the write of a program whose transaction
// began with a read before the deletion committed.
func (f *File) Remove(ctx context.Context, rows []intake.Place) (n int, err error) {
	if err := f.attach(ctx); err != nil {
		return 0, errors.Join(err, f.detach())
	}
	var mode string
	if err := f.conn.QueryRowContext(ctx, `PRAGMA journal_mode`).Scan(&mode); err != nil {
		return 0, err
	}
	remove, timeout, synchronous := f.removeAlone, time.Duration(0), 2
	if mode == "wal" { // the deletion need not be synced: rows that come back are recognised
		remove, synchronous = f.removeHoldingReaders, 1
	}
	if f.opts.Trim {
		remove, timeout = f.removeInTurn, trimTimeout
	}
	if err := f.set(ctx, 0, timeout, synchronous); err != nil {
		return 0, err
	}
	ctx = context.WithoutCancel(ctx)
	defer func() { err = errors.Join(err, f.set(ctx, 1, readTimeout, 2)) }()
	for tries := removeTries; len(rows) > 0 && tries > 0; tries-- {
		chunk := rows[:min(removeRows, len(rows))]
		removed, err := remove(ctx, chunk)
		if unlessBusy(err) != nil {
			return n, err
		}
		if removed == 0 { // a program reads, but most reads are short
			time.Sleep(removePause)
			continue
		}
		n += int(removed)
		rows = rows[len(chunk):]
	}
	return n, nil
}

// CanRemove reports whether this system shows when other programs read a file. Where it does
// not, Remove leaves all rows alone, unless Options.Trim is set.
func CanRemove(wal bool) bool {
	if wal {
		return removesWithWAL
	}
	return removesWithRollback
}

// How often a call of Remove tries, and its pause after finding that a program reads.
const (
	removeTries = 25
	removePause = time.Millisecond
)

// readTimeout is how long a read waits for a lock.
const readTimeout = time.Second

// set switches the connection between reading and removing.
func (f *File) set(ctx context.Context, queryOnly int, timeout time.Duration, synchronous int) error {
	_, err := f.conn.ExecContext(ctx, fmt.Sprintf(`PRAGMA query_only = %d; PRAGMA busy_timeout = %d; PRAGMA synchronous = %d`, queryOnly, timeout.Milliseconds(), synchronous))
	return err
}

// removeHoldingReaders deletes rows from a file with a write-ahead log. It takes the
// locks of all readers: it gets them only if no other process reads, and until it gives
// them back SQLite makes new readers wait, whatever their busy timeout is.
func (f *File) removeHoldingReaders(ctx context.Context, rows []intake.Place) (n int64, err error) {
	tx, err := f.conn.BeginTx(ctx, nil)
	if err != nil {
		return 0, err
	}
	defer tx.Rollback()                          // does nothing after Commit
	query, args, err := f.removal(ctx, tx, rows) // this reads, so our own connection takes its lock
	if err != nil || !f.handles.holdReaders() {
		return 0, err
	}
	defer f.handles.admitReaders()
	if f.handles.losesReaders() {
		return 0, nil
	}
	if n, err = store.Affected(tx.ExecContext(ctx, query, args...)); err != nil {
		return 0, errors.Join(err, tx.Rollback())
	}
	return n, tx.Commit()
}

// removeAlone deletes rows from a file with a rollback journal, if no program reads it.
func (f *File) removeAlone(ctx context.Context, rows []intake.Place) (int64, error) {
	if f.handles.othersRead() {
		return 0, nil
	}
	return f.removeAfter(ctx, `BEGIN EXCLUSIVE`, rows)
}

// removeInTurn deletes rows as any other program would.
func (f *File) removeInTurn(ctx context.Context, rows []intake.Place) (int64, error) {
	return f.removeAfter(ctx, `BEGIN IMMEDIATE`, rows)
}

// trimTimeout is how long removeInTurn waits for other programs.
const trimTimeout = 10 * time.Second

func (f *File) removeAfter(ctx context.Context, begin string, rows []intake.Place) (n int64, err error) {
	if _, err := f.conn.ExecContext(ctx, begin); err != nil {
		return 0, err
	}
	query, args, err := f.removal(ctx, f.conn, rows)
	if err == nil {
		n, err = store.Affected(f.conn.ExecContext(ctx, query, args...))
	}
	if err == nil {
		_, err = f.conn.ExecContext(ctx, `COMMIT`)
	}
	if err != nil {
		_, e := f.conn.ExecContext(ctx, `ROLLBACK`)
		return 0, errors.Join(err, e)
	}
	return n, nil
}

// removal is the statement that deletes rows by number and event_id, because the
// number alone may by now belong to another row.
func (f *File) removal(ctx context.Context, q store.Querier, rows []intake.Place) (query string, args []any, err error) {
	var exists bool
	if err := q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM `+f.table.name+`)`).Scan(&exists); err != nil {
		return "", nil, err
	}
	var ids, nameless []string
	for _, r := range rows {
		id := fmt.Sprint(r.Number)
		if !isContentKey(r.Key) {
			ids, args = append(ids, id), append(args, r.Key)
			continue
		}
		now, found, err := f.find(ctx, q, r.Number)
		if err != nil {
			return "", nil, err
		}
		if found && now.Key == r.Key {
			nameless = append(nameless, id)
		}
	}
	var either []string // an empty list would make SQLite read the whole table
	if len(ids) > 0 {
		keys := strings.TrimSuffix(strings.Repeat("?,", len(args)), ",")
		either = append(either, f.table.id+` IN (`+strings.Join(ids, ",")+`) AND `+f.table.eventID+` IN (`+keys+`)`)
	}
	if len(nameless) > 0 {
		either = append(either, f.table.id+` IN (`+strings.Join(nameless, ",")+`)`)
	}
	if len(either) == 0 {
		either = []string{"false"}
	}
	return `DELETE FROM ` + f.table.name + ` WHERE ` + strings.Join(either, " OR "), args, nil
}

// unlessBusy ignores the error that the file was in use: the rows are removed later.
func unlessBusy(err error) error {
	if store.Code(err)&0xff == sqlite3.SQLITE_BUSY {
		return nil
	}
	return err
}
