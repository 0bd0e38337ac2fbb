package retention

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/internal/base/private"
	"outlog/outbox"
	"outlog/store"
)

// At a site, an event's age counts from its upload, because a restored headquarters needs all events
// that it got after its backup. Rule.MaxBytes and Rule.Through apply regardless.
//
// The relay records a backlog's upload as ranges, and pruning stops at a recent one, since the events
// after it are no older. An event that was parked has a record of its own. Pruning passes such an event
// and keeps it below the horizon, from where the relay can still send it again.

// uploadState is what a pruneRun knows about the events that stay because of their uploads.
type uploadState struct {
	isSite bool

	// keptUploadBytes is the size of the uploaded events below the horizon, which logSize leaves out.
	keptUploadBytes int64

	// staying has the positions of the expired events that this run has left in the log.
	staying map[int64]bool
}

// upload describes how one event of the log was sent to headquarters.
type upload struct {
	position int64
	previous int64     // the aggregate's previous position, or 0 if the log does not have that event
	at       time.Time // zero without a record
	isSingle bool      // whether the record covers only this event
}

// readUploadState finds out whether the log is a site's, and measures its kept events if the rule
// limits the log's size.
func (r *pruneRun) readUploadState(ctx context.Context) error {
	const query = `
		SELECT EXISTS (SELECT 1 FROM outlog_relay WHERE name = 'upstream'), (
			SELECT coalesce(sum(octet_length(payload) + octet_length(headers) + ?1), 0)
			FROM outlog_upstream_publications CROSS JOIN outbox ON position = first_position
			WHERE ?2 AND first_position <= ?3 AND first_position = last_position)`

	r.staying = map[int64]bool{}
	row := private.Reader(r.db).QueryRowContext(ctx, query, eventOverheadBytes, r.MaxBytes > 0, r.result.Through)
	return row.Scan(&r.isSite, &r.keptUploadBytes)
}

// readUploads returns the uploads of a page's events by position. The page must not be empty.
func (r *pruneRun) readUploads(ctx context.Context, page []outbox.Extent) (map[int64]upload, error) {
	const query = `
		SELECT o.position, coalesce((SELECT position FROM outbox WHERE position = o.previous_position), 0),
			p.published_at, coalesce(p.first_position = p.last_position, 0)
		FROM outbox o
		LEFT JOIN outlog_upstream_publications p ON p.last_position >= o.position AND p.first_position = (
			SELECT max(first_position) FROM outlog_upstream_publications WHERE first_position <= o.position)
		WHERE o.position BETWEEN ? AND ?`

	scan := func(rows *sql.Rows, u *upload) error {
		var at sql.NullInt64
		err := rows.Scan(&u.position, &u.previous, &at, &u.isSingle)
		if at.Valid {
			u.at = time.UnixMicro(at.Int64)
		}
		return err
	}
	uploads, err := store.All(ctx, private.Reader(r.db), scan, query, page[0].Position, page[len(page)-1].Position)
	if err != nil {
		return nil, fmt.Errorf("read the times of uploads: %w", err)
	}

	byPosition := make(map[int64]upload, len(uploads))
	for _, u := range uploads {
		byPosition[u.position] = u
	}
	return byPosition, nil
}

// isRecent reports whether an upload is younger than KeepUploadsFor. A time in the future comes from a
// wrong clock, and says nothing.
func (r *pruneRun) isRecent(u upload) bool {
	age := r.startedAt.Sub(u.at)
	return r.KeepUploadsFor > 0 && age <= r.KeepUploadsFor && age >= -maxClockSkew
}

// spareRecentUploads ends a page of expired events at the first range that was uploaded recently, and
// marks the recent single uploads as Kept. logBytes is the size of the log from the page's first event on.
func (r *pruneRun) spareRecentUploads(
	ctx context.Context, page []outbox.Extent, logBytes int64,
) ([]outbox.Extent, error) {
	if !r.isSite || len(page) == 0 {
		return page, nil
	}
	uploads, err := r.readUploads(ctx, page)
	if err != nil {
		return nil, err
	}

	for i, event := range page {
		u := uploads[event.Position]
		isNeeded := r.isRecent(u) && !r.expiresAtAnyAge(event, logBytes)
		if isNeeded && !u.isSingle {
			return page[:i], nil
		}
		r.markKept(&page[i], isNeeded || r.followsKept(u, r.result.Through))
		logBytes -= event.Bytes + eventOverheadBytes
	}
	return page, nil
}

// spareKeptUploads marks the events as Kept that must stay below the horizon because of their uploads.
func (r *pruneRun) spareKeptUploads(ctx context.Context, page []outbox.Extent) error {
	if !r.isSite {
		return nil
	}
	uploads, err := r.readUploads(ctx, page)
	if err != nil {
		return err
	}

	for i, event := range page {
		u := uploads[event.Position]

		// An event below the horizon looks young to a command with a longer age, or after the clock was
		// set back.
		age := max(r.OlderThan, r.KeepUploadsFor)
		isYoung := age > 0 && r.startedAt.Sub(event.CreatedAt) <= age
		logBytes := r.logSize.bytes + r.keptUploadBytes
		isNeeded := u.isSingle && (r.isRecent(u) || isYoung) && !r.expiresAtAnyAge(event, logBytes)

		r.markKept(&page[i], isNeeded || r.followsKept(u, r.revisitAfter))
		if u.isSingle && !page[i].Kept {
			r.keptUploadBytes -= event.Bytes + eventOverheadBytes
		}
	}
	return nil
}

// followsKept reports whether the previous event of the same aggregate stays in the log. An aggregate's
// history must have no holes. The deletions up to the position doneThrough have been made.
func (r *pruneRun) followsKept(u upload, doneThrough int64) bool {
	wasLeft := u.previous > 0 && u.previous <= doneThrough && !r.DryRun
	return wasLeft || r.staying[u.previous]
}

// markKept records whether an event stays, because it is parked or because mustStay is true.
func (r *pruneRun) markKept(event *outbox.Extent, mustStay bool) {
	event.Kept = event.Kept || mustStay
	if event.Kept {
		r.staying[event.Position] = true
	} else {
		delete(r.staying, event.Position)
	}
}

// forgetUploads deletes the upload records that end within a chunk of events that was just pruned. The
// record of a single kept event stays with that event, unless it is old when the horizon passes it.
func (r *pruneRun) forgetUploads(ctx context.Context, tx *store.Tx, events []outbox.Extent) error {
	// The lower bound saves each chunk from reading the records of all kept events.
	const query = `
		DELETE FROM outlog_upstream_publications
		WHERE first_position BETWEEN
				coalesce((SELECT max(first_position) FROM outlog_upstream_publications WHERE first_position <= ?1), 0) AND ?2
			AND last_position <= ?2
			AND NOT (first_position = last_position
				AND EXISTS (SELECT 1 FROM outbox WHERE position = first_position)
				AND (first_position <= ?3 OR published_at BETWEEN ?4 AND ?5))`

	recentFrom := r.startedAt.Add(-max(r.KeepUploadsFor, private.SettleTime))
	recentUntil := tx.Now().Add(maxClockSkew)
	_, err := tx.ExecContext(ctx, query, events[0].Position, events[len(events)-1].Position,
		r.result.Through, recentFrom.UnixMicro(), recentUntil.UnixMicro())
	return err
}
