package outbox

import (
	"context"
	"fmt"
	"maps"
	"time"

	"outlog/store"
)

// OccurredAt is the name of the header that says when a received event was created at its
// source, in RFC 3339 format. The event's Record.CreatedAt says when this log stored it.
const OccurredAt = "occurred_at"

// `outlog run` sets these headers on an event that it made from a row of the application's
// table.
const (
	// SourceEventID is the name of a header. Its value is the event_id column of the
	// application's row, if the row has one.
	SourceEventID = "source_event_id"
	// SourceRow is the name of a header. Its value is the id of the application's row.
	// Row ids rise in commit order.
	SourceRow = "source_row"
)

// maxOriginBytes is the length up to which the headers OccurredAt, SourceEventID and SourceRow are
// exempt from the size limits.
const maxOriginBytes = 1100

// Received is an event for Log.Receive. It comes from a trusted source, such as another
// log or another application's table. Event.ID is required.
type Received struct {
	Event
	// CreatedAt is when the event was created, by the source's clock. It is stored in the
	// OccurredAt header, unless it is zero or the event already has that header.
	CreatedAt time.Time
	// Origin contains headers that say where the event comes from. They replace the
	// event's own headers of the same names, and do not count towards the size limits.
	Origin map[string]string
}

// Receipt is the result of Log.Receive. It says where the event is stored, and whether it
// was a duplicate.
type Receipt struct {
	Appended
	// Known reports whether the log already had an event with this ID. Appended then
	// describes that event.
	Known bool
	// Differs reports whether the log already had this ID with different content. The
	// source has then used one ID for two events.
	Differs bool
}

// Receive appends an event from a trusted source, in the caller's transaction.
//
// Receive skips the event if its ID is in the log. Unlike Append, it does not check the
// age of the ID. So an event that was pruned is appended again if the source resends it.
// To avoid such duplicates, store your cursor for the source in the same transaction.
//
// Limits, schemas and errors are as for Append. Receive also returns the error of the
// function set with Admit. Leave Event.Version at 0, because this log assigns its own
// versions. An event costs two statements.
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
	a, known, conflict := l.findByID(ctx, tx, p)
	if !known {
		return r, err
	}
	return Receipt{Appended: a, Known: true, Differs: conflict != nil}, nil
}
