package private

import (
	"context"
	"database/sql"
	"database/sql/driver"
)

// Reader returns the read-only connections that a *store.DB reserves for outlog itself. outlog
// never uses DB.Reader or DB.Scan, because the application may hold all of their connections.
//
// The pool is small, so close the rows of one query before starting the next.
var Reader func(db interface{ Reader() *sql.DB }) ReadPool

// ReadPool is a pool of read-only connections.
type ReadPool struct {
	*sql.DB
	RawScanner
}

// RawScanner runs a query as store.DB.Scan does.
type RawScanner interface {
	Scan(ctx context.Context, query string, args []any, row func([]driver.Value) bool) error
}
