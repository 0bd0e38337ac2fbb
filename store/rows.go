package store

import (
	"database/sql/driver"
	"io"
)

// sqliteRows is what every modernc result set implements.
type sqliteRows interface {
	driver.Rows
	driver.RowsColumnTypeDatabaseTypeName
	driver.RowsColumnTypeLength
	driver.RowsColumnTypeNullable
	driver.RowsColumnTypePrecisionScale
	driver.RowsColumnTypeScanType
}

// rows gives its statement back when closed.
type rows struct {
	sqliteRows
	stmt    *cachedStmt
	conn    *conn
	closed  bool
	revoked bool
}

func (r *rows) Next(dest []driver.Value) error {
	if r.revoked {
		return ErrTxDone
	}
	r.conn.running++
	err := r.sqliteRows.Next(dest)
	r.conn.running--
	if err == io.EOF {
		return err
	}
	return r.conn.note(err)
}

func (r *rows) Close() error {
	if r.closed {
		return nil
	}
	r.closed = true
	err := r.sqliteRows.Close()
	r.stmt.release()
	for i, o := range r.conn.open {
		if o == r {
			last := len(r.conn.open) - 1
			r.conn.open[i] = r.conn.open[last]
			r.conn.open = r.conn.open[:last]
			break
		}
	}
	return err
}

func (r *rows) revoke() {
	r.revoked = true
	if !r.closed {
		r.closed = true
		_ = r.sqliteRows.Close()
		r.stmt.release()
	}
}

// closeOpenRows ends the reads a callback left open, so that none outlives it.
func (k *conn) closeOpenRows() {
	for _, r := range k.open {
		r.revoke()
	}
	clear(k.open)
	k.open = k.open[:0]
}
