package intake

import (
	"context"
	"time"

	"outlog/outbox"
)

// Source has the rows that become events. One goroutine uses it.
type Source interface {
	// Name identifies the source in the log's database and in messages.
	Name() string
	// Read returns the rows after a place, at most a few hundred, without waiting for
	// any. A power cut does not take back what it returns.
	//
	// An error that wraps ErrAbsent says that the source is not there yet.
	Read(ctx context.Context, after Place) (Batch, error)
	// Find returns the row at a place as it is now. found is false if the source
	// has no such row any more.
	Find(ctx context.Context, p Place) (r Row, found bool, err error)
	// Wait returns when the source has changed since the last Read, or ctx ends.
	Wait(ctx context.Context)
	// Remove deletes rows if that harms no other program now, and reports how many
	// it has deleted.
	Remove(ctx context.Context, rows []Place) (int, error)
	// Close releases the source. It may be read again afterwards.
	Close() error
}

// Place is a row of a source.
type Place struct {
	Number int64  // 0: before the first row
	Key    string // identifies the row
}

// Row is what a source has for one event.
type Row struct {
	Place
	CreatedAt time.Time    // zero: the source does not say
	Event     outbox.Event // without an ID
	Invalid   string       // why the row cannot be an event, "" if the source sees no reason
}

// Batch is the result of a read.
type Batch struct {
	Rows []Row
	// Again says why the read restarted at the source's beginning instead of the given
	// place; "" if it did not.
	Again string
	// Last is the highest number in the source, 0 if it is empty.
	Last int64
}
