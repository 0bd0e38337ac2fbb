package intake

import (
	"context"
	"time"

	"outlog/outbox"
)

// Source has the rows that become events. One goroutine uses it, except that any may call Name and Find.
//
// A read never waits for rows, and returns a few hundred at most. Its error wraps ErrAbsent
// if the source does not exist yet, and ErrBusy if it cannot be read safely right now.
type Source interface {
	// Name is the source's absolute path.
	Name() string
	// Read returns the rows with a number from the given one on.
	Read(ctx context.Context, from int64) (Batch, error)
	// Follow is Read for the newest rows: Changed and Wait refer to its last call.
	Follow(ctx context.Context, from int64) (Batch, error)
	// Find returns the row with each number, nil where there is none. If the rows are large,
	// it answers for the first numbers only.
	Find(ctx context.Context, numbers []int64) ([]*Row, error)
	// Sync ensures that a power cut cannot undo the rows that were just read.
	Sync() error
	// Changed reports whether the source may have changed since Follow.
	Changed() bool
	// Wait returns when Changed is true, or ctx ends.
	Wait(ctx context.Context)
	// Remove deletes those of the rows that are unchanged, as long as that harms no other
	// program. It returns how many it has deleted, and how many from the start of the list
	// it has dealt with. If those are not all, the error says why.
	Remove(ctx context.Context, rows []Place) (deleted, done int, err error)
	// Close releases the source. It may be read again afterwards.
	Close() error
}

// Row is what a source has for one event. Held rows are stored as its JSON.
type Row struct {
	Number int64
	// Key is the application's own id of the event, byte for byte. "": it has none.
	Key string `json:"-"`
	// KeyText is Key as people write it: bytes are in hexadecimal.
	KeyText   string    `json:",omitempty"`
	CreatedAt time.Time // zero: the source does not say
	// IDTime is the time that goes into the event's id. It is zero for the forms of CreatedAt
	// that the first release did not understand, because ids must not change.
	IDTime  time.Time    `json:",omitzero"`
	Event   outbox.Event // without an ID
	Invalid string       // why the row cannot be an event, "" if the source sees no reason
	Remark  string       `json:"-"` // what was left out because it was not understood

	again bool // an earlier row had its integer key and its content, and another time
}

// Batch is the result of a read.
type Batch struct {
	Rows []Row
	// Last is the highest number in the source, 0 if it is empty.
	Last int64
	// Modified is when the source was last written.
	Modified time.Time
	// File is what the source's name leads to, after symbolic links.
	File   string
	Layout Layout
	// Shared says why other programs may need the rows too, "" if nothing suggests that.
	Shared string
}

// More reports whether the source has rows after those of the batch.
func (b Batch) More() bool { return len(b.Rows) > 0 && b.Rows[len(b.Rows)-1].Number < b.Last }

// Layout says where the parts of an event are in a source.
type Layout struct {
	Table   string
	Columns map[string]string // by outlog's name: the column, or a constant in single quotes
}

type impatientKey struct{}

// impatient returns a context in which a source's reads do not wait for a lock, so that the caller can wait once for many.
func impatient(ctx context.Context) context.Context {
	return context.WithValue(ctx, impatientKey{}, true)
}

// LockWait returns how long a read of a source may wait for a lock.
func LockWait(ctx context.Context, usual time.Duration) time.Duration {
	if ctx.Value(impatientKey{}) != nil {
		return 0
	}
	return usual
}
