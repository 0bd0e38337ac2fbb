package retention

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/outbox"
)

// Rule says which events are not wanted any more. An event goes when any of
// the three says so, and never before an older one.
type Rule struct {
	OlderThan time.Duration // 0: age does not matter
	MaxBytes  int64         // of the log: payloads, headers, and eventBytes each; 0: size does not matter
	Through   int64         // position; 0: none
}

// ErrNoRule is returned for a Rule that lets nothing go.
var ErrNoRule = errors.New("nothing says what to prune: name an age, a size or a position")

func (r Rule) check() error {
	if r.OlderThan < 0 || r.MaxBytes < 0 || r.Through < 0 {
		return fmt.Errorf("%w; none may be negative", ErrNoRule)
	}
	if r == (Rule{}) {
		return ErrNoRule
	}
	return nil
}

// eventBytes is the approximate size of an event without payload and headers: its other
// columns, its indexes, its inbox rows.
const eventBytes = 256

// wrongClock is how far in the future an event's time must lie to say nothing
// about its age.
const wrongClock = time.Hour

// expired returns the leading events of a page that the rule lets go. size is
// that of the whole log, page included.
//
// The log's order is the order of the commits. So an event whose time lies in
// the future, because a wrong clock wrote it, is at least as old as the next
// one with a believable time: it goes when that one does, and does not keep
// everything after it for years.
func (r Rule) expired(ctx context.Context, log *outbox.Log, page []outbox.Extent, size int64, now time.Time) ([]outbox.Extent, error) {
	cutoff := now.Add(-r.OlderThan)
	n := 0
	for i, e := range page {
		switch {
		case e.Position <= r.Through, r.MaxBytes > 0 && size > r.MaxBytes, r.OlderThan > 0 && e.CreatedAt.Before(cutoff):
			n = i + 1
		case r.OlderThan == 0, !e.CreatedAt.After(now.Add(wrongClock)):
			return page[:n], nil
		}
		size -= e.Bytes + eventBytes
	}
	if n == len(page) {
		return page, nil
	}
	at, found, err := log.NextBefore(ctx, page[len(page)-1].Position, now.Add(wrongClock))
	if err != nil {
		return page[:n], err
	}
	if found && at.Before(cutoff) {
		return page, nil
	}
	return page[:n], nil
}

// bytesOf adds up the payloads and headers of events.
func bytesOf(events []outbox.Extent) (bytes int64) {
	for _, e := range events {
		bytes += e.Bytes
	}
	return bytes
}

// sizeOf is how much events count towards Rule.MaxBytes.
func sizeOf(events []outbox.Extent) int64 { return bytesOf(events) + eventBytes*int64(len(events)) }

// sizer adds up the log once, and from then on only new events.
type sizer struct {
	from, through int64 // the events counted: those after from, up to through
	bytes         int64 // their sizeOf
}

// sizePage is how many events are added up at a time.
const sizePage = 10_000

// update counts the events of a log that begins after horizon.
// Cost: it reads every event's row once, about 1 µs each.
func (s *sizer) update(ctx context.Context, log *outbox.Log, horizon int64) error {
	if s.from != horizon { // another process has pruned
		*s = sizer{from: horizon, through: horizon}
	}
	for {
		page, err := log.Extents(ctx, s.through, sizePage)
		if err != nil {
			return err
		}
		if len(page) == 0 {
			return nil
		}
		s.bytes += sizeOf(page)
		s.through = page[len(page)-1].Position
	}
}

// pruned takes events off the sum.
func (s *sizer) pruned(events []outbox.Extent) {
	s.bytes -= sizeOf(events)
	s.from = events[len(events)-1].Position
	s.through = max(s.through, s.from)
}
