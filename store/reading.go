package store

import (
	"sync"
	"time"
)

// A read sees the database as it was when the read began, and SQLite cannot use the
// write-ahead log again from its beginning before the read has ended: with one that never
// ends, the log grows without bound. So the store knows the reads of this process by name,
// and not those of other processes.

// Reading describes a query or read transaction of this process that is still open.
type Reading struct {
	Since time.Time `json:"since"`
	// Query is the text of the query. For a transaction, it is the first query.
	Query string `json:"query"`
}

// readings are the reads that run now, by their connection. One begins with the first query
// after database/sql has taken the connection from the pool, and ends when it puts it back.
type readings struct {
	mu   sync.Mutex
	open map[*conn]Reading
}

func newReadings() *readings { return &readings{open: map[*conn]Reading{}} }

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

// IsValid is called by database/sql when it puts the connection back into the pool.
func (k *conn) IsValid() bool {
	if r := k.readings; r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.open, k)
	}
	return k.sqliteConn.IsValid() && !k.standIns.isOutdated()
}

// oldest returns the read that has run longest, nil if none runs.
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
