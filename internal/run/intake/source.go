package intake

import (
	"context"
	"time"

	"outlog/outbox"
)

// Source provides the rows that become events. Name and Find are safe for concurrent use. The other
// methods are meant for one goroutine.
//
// A read never waits for rows, and returns a few hundred at most. Its error wraps ErrAbsent
// if the source does not exist yet, and ErrBusy if it cannot be read safely right now.
type Source interface {
	// Name is the source's absolute path.
	Name() string
	// Read returns a batch of the rows whose number is at least from, in ascending order.
	Read(ctx context.Context, from int64) (Batch, error)
	// Follow is like Read, and also sets the baseline for Changed and Wait.
	Follow(ctx context.Context, from int64) (Batch, error)
	// Find returns the row with each number, or nil where there is none. If the rows are large,
	// the result covers only the first numbers.
	Find(ctx context.Context, numbers []int64) ([]*Row, error)
	// Sync ensures that a power cut cannot undo the rows that were just read.
	Sync() error
	// Changed reports whether the source may have changed since Follow. It reports a new last row at
	// once, and other changes within a second.
	Changed() bool
	// Wait returns when Changed is true, or ctx ends. The observer may be nil.
	Wait(ctx context.Context, observer WaitObserver)
	// Remove deletes the given rows if they are unchanged, as long as that harms no other program.
	// It returns how many rows it has deleted, and how many from the start of the list it has
	// examined. If it has not examined all of them, the error says why.
	Remove(ctx context.Context, rows []RowRef) (deleted, examined int, err error)
	// Close releases the source. It may be read again afterwards.
	Close() error
}

// WaitObserver learns whether a waiting Source would report a new row at once.
type WaitObserver interface {
	// Lags means that it would not, and that it had no new row at the given time.
	Lags(unchangedAt time.Time)
	// Watches means that it would, and that it has none.
	Watches()
}

// Row is a row of an outbox table. Held rows are stored as JSON, so the field names must not
// change.
type Row struct {
	Number int64
	// Key is the application's own id of the event, byte for byte, or "" if the row has none.
	Key string `json:"-"`
	// KeyText is Key in printable form. A binary key is written in hexadecimal.
	KeyText   string    `json:",omitempty"`
	CreatedAt time.Time // zero if the source has no time for the row
	// IDTime is the time that goes into the event's id. It is zero for the forms of CreatedAt
	// that the first release did not understand, because ids must not change.
	IDTime  time.Time    `json:",omitzero"`
	Event   outbox.Event // Its ID is not set.
	Invalid string       // Why the row cannot be an event, or "" if the source sees no reason.
	Remark  string       `json:"-"` // A warning about a value that was not understood, and was left out.

	// isRecurrence is true if an earlier row had the same key and content, but this row is a
	// separate event because of its time. importTx.identify sets it.
	isRecurrence bool
}

// Batch is the result of a read.
type Batch struct {
	Rows []Row
	// Last is the highest number in the source, 0 if it is empty.
	Last int64
	// Modified is when the source was last written.
	Modified time.Time
	// File is the source's path with symbolic links resolved.
	File   string
	Layout Layout
	// Shared says why other programs may need the rows too, "" if nothing suggests that.
	Shared string
	// HasOwnColumn says that the table has a column that outlog does not read.
	HasOwnColumn bool
}

// HasMore reports whether the source has rows after those of the batch.
func (b Batch) HasMore() bool { return len(b.Rows) > 0 && b.Rows[len(b.Rows)-1].Number < b.Last }

// Layout says where the parts of an event are in a source.
type Layout struct {
	Table   string
	Columns map[string]string // From outlog's column name to the table's, or to a constant in single quotes.
}

type noLockWaitKey struct{}

// withoutLockWait returns a context in which a read fails at once if its source is locked. The
// caller can then share one timeout among many sources.
func withoutLockWait(ctx context.Context) context.Context {
	return context.WithValue(ctx, noLockWaitKey{}, true)
}

// LockTimeout returns how long a source's read may wait for a lock: defaultTimeout, or 0 if the
// caller has disabled waiting in ctx.
func LockTimeout(ctx context.Context, defaultTimeout time.Duration) time.Duration {
	if ctx.Value(noLockWaitKey{}) != nil {
		return 0
	}
	return defaultTimeout
}
