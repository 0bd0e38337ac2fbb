// Package follow reads the log for those outside the process who follow it: Node.Follow and GET /events.
package follow

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/outbox"
	"outlog/store"
)

const (
	// MinPause is the shortest time between two reads of a follower that has caught up. Under load, each
	// read then finds many commits.
	MinPause = 10 * time.Millisecond

	// PollInterval is how often a follower reads without a wake-up. The commits of other processes send none.
	PollInterval = time.Second
)

// Follower returns a reader's events once they may leave the process: when they are on disk and, if
// deliveries are held, in the replica. After a power cut or the loss of the machine, another event could
// otherwise get a position that the follower has passed.
type Follower struct {
	db     *store.Engine
	reader *outbox.Reader

	appends     <-chan struct{}
	unsubscribe func()

	withheld []outbox.Record // They were read, and wait for the replica.
	position int64
}

// New returns a follower of a reader that has not read yet. Close it after use.
func New(db *store.Engine, reader *outbox.Reader) *Follower {
	f := &Follower{db: db, reader: reader, position: reader.Position()}
	f.appends, f.unsubscribe = db.Subscribe()
	return f
}

// Close ends the follower's wake-ups.
func (f *Follower) Close() { f.unsubscribe() }

// Position returns the position up to which Next has returned all events.
func (f *Follower) Position() int64 { return f.position }

// Next returns the next events, if there are any. The log seems to end where the replica does. hasMore is
// false at that end.
func (f *Follower) Next(ctx context.Context) (events []outbox.Record, hasMore bool, err error) {
	replicated := f.db.Gate.Through()

	events, hasMore = f.withheld, true
	if len(events) == 0 {
		if events, hasMore, err = f.reader.Next(ctx); err != nil {
			return nil, false, err
		}
	}
	if err := f.db.Durable(f.reader.Position()); err != nil {
		return nil, false, err
	}

	f.withheld = nil
	if first := slices.IndexFunc(events, func(r outbox.Record) bool { return r.Position > replicated }); first >= 0 {
		f.withheld = slices.Clone(events[first:])
		events = events[:first]
	}
	f.position = max(f.position, min(f.reader.Position(), replicated))
	return events, hasMore && len(f.withheld) == 0, nil
}

// Wait returns when Next may have new events, after limit, or when ctx ends.
func (f *Follower) Wait(ctx context.Context, limit time.Duration) {
	AwaitCommit(ctx, f.appends, MinPause, limit)
}

// AwaitCommit pauses, and then waits for a value from commits. It returns earlier if limit has passed since
// its call, or ctx ends.
func AwaitCommit(ctx context.Context, commits <-chan struct{}, pause, limit time.Duration) {
	timer := time.NewTimer(limit)
	defer timer.Stop()

	retry.Sleep(ctx, pause)
	select {
	case <-commits:
	case <-timer.C:
	case <-ctx.Done():
	}
}
