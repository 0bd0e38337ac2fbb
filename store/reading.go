package store

import (
	"sync"
	"time"
)

// SQLite cannot reset the write-ahead log while a read still uses an old snapshot. A read that
// never ends therefore makes the file grow without limit. The store tracks the open reads of this
// process, so that it can report the query at fault. It cannot see the reads of other processes.

// Reading describes a query or read transaction of this process that is still open.
type Reading struct {
	Since time.Time `json:"since"`
	// Query is the text of the query. For a transaction, it is the first query.
	Query string `json:"query"`
}

// readTracker records the open read of each connection. A read begins with the first query after
// database/sql has taken the connection from the pool, and ends when the connection is returned.
type readings struct {
	mu   sync.Mutex
	open map[*conn]Reading
}

func newReadings() *readings { return &readings{open: map[*conn]Reading{}} }

// recordQuery records the start of a read, unless the connection already has one. The tracker may
// be nil.
func (r *readings) begin(k *conn, query string) {
	if r == nil {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if _, ok := r.open[k]; !ok {
		r.open[k] = Reading{time.Now(), query}
	}
}

// IsValid reports whether the connection can be reused. database/sql calls it when the connection
// returns to the pool, so IsValid also records the end of the connection's read.
func (k *conn) IsValid() bool {
	if r := k.readings; r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.open, k)
	}
	return k.sqliteConn.IsValid() && !k.standIns.isOutdated()
}

// oldest returns the read that has been open longest, or nil if there is none.
func (r *readings) oldest() *Reading {
	r.mu.Lock()
	defer r.mu.Unlock()

	var oldest *Reading
	for _, o := range r.open {
		if oldest == nil || o.Since.Before(oldest.Since) {
			oldest = &o
		}
	}
	return oldest
}
