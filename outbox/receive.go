package outbox

import (
	"context"
	"fmt"
	"maps"
	"time"

	"outlog/store"
)

// OccurredAt is the name of the header with the time at which a received event was
// created, RFC 3339. Its Record.CreatedAt is when this log stored it.
const OccurredAt = "occurred_at"

// Headers of an event that `outlog run` made from a row of an application's table.
const (
	SourceEventID = "source_event_id" // the row's own event_id, if it has one
	SourceRow     = "source_row"      // the row's id, which rises in the order of the commits
)

// maxOriginBytes is the longest value with which OccurredAt, SourceEventID and SourceRow count
// towards no limit.
const maxOriginBytes = 1100

// Received is an event from a source that this log trusts: another log, or rows of
// another application. Its Event.ID is required.
type Received struct {
	Event
	// CreatedAt is when the event was created, by the source's clock. It is stored as
	// the header OccurredAt, unless the event has one. Zero: no such header.
	CreatedAt time.Time
	// Origin are headers that say where the event is from. They replace the event's own
	// of the same names, and count towards no limit.
	Origin map[string]string
}

// Receipt says where Receive put an event.
type Receipt struct {
	Appended
	// Known: the log held an event with this ID already, and Appended says where.
	Known bool
	// Differs: that event has other content. The source has used the ID twice.
	Differs bool
}

// Receive appends an event of a source in the caller's transaction.
//
// An event whose ID is in the log is passed over. Any other is appended, however old
// its ID is and whatever the source's clock says: also one that was pruned. So the
// source's place, up to which it has delivered, must be stored in the same transaction.
//
// Everything else is as for Append: limits, schemas, versions (this log's own, so leave
// Event.Version 0) and errors, and that of Admit. Cost: two statements.
//
// For packages internal/fleet/headquarters and internal/source/intake of this module.
func (l *Log) Receive(ctx context.Context, tx Execer, e Received) (r Receipt, err error) {
	if l.admit != nil {
		if err := l.admit(ctx); err != nil {
			return r, err
		}
	}
	now, err := l.begin(ctx, tx)
	if err != nil {
		return r, err
	}
	if r, err = l.receive(ctx, tx, e, now); err != nil {
		return Receipt{}, fmt.Errorf("receive event (%s %s): %w", e.Type, e.ID, err)
	}
	return r, nil
}

func (l *Log) receive(ctx context.Context, tx Execer, e Received, now time.Time) (r Receipt, err error) {
	if e.ID == "" {
		return r, refuse("ID", "", "is empty; a received event needs the ID that its source gave it")
	}
	added := map[string]string{}
	if !e.CreatedAt.IsZero() {
		added[OccurredAt] = e.CreatedAt.UTC().Format(time.RFC3339Nano)
	}
	// An earlier log may have added these. They did not count there, so they do not count here.
	for _, name := range []string{OccurredAt, SourceEventID, SourceRow} {
		if value, ok := e.Headers[name]; ok && len(value) <= maxOriginBytes {
			added[name] = value
		}
	}
	maps.Copy(added, e.Origin)
	e.Headers = maps.Clone(e.Headers)
	maps.DeleteFunc(e.Headers, func(name, value string) bool {
		moved, ok := added[name]
		return ok && (moved == value || e.Origin[name] != "")
	})
	p, err := l.prepare(e.Event, added, now)
	if err != nil {
		return r, err
	}
	r.Appended, err = l.insert(ctx, tx, p, now)
	if err == nil || store.IsUnavailable(err) {
		return r, err
	}
	// Known events are rare, and a trigger refuses them.
	a, known, conflict := l.held(ctx, tx, p, false)
	if !known {
		return r, err
	}
	return Receipt{Appended: a, Known: true, Differs: conflict != nil}, nil
}
