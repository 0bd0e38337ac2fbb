package headquarters

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// Headers that an event from a site has at headquarters, beside outbox.OccurredAt.
const (
	SiteHeader     = "site"          // the site's name
	PositionHeader = "site_position" // the event's position in the site's log
	LogHeader      = "site_log"      // which of the site's logs, as `outlog sites show` lists them
)

// siteLog holds the columns of fleet_logs that are needed to take events.
type siteLog struct {
	number            int64
	site, name, logID string
	firstSeq, lastSeq uint64
	eventID           string
	position, through int64
	taken, known      int64
	before            string // the last event of the log before, until it was seen here
	parted            bool
	next              int64 // number of a later log of the same origin, 0 if there is none
	moved             bool  // to another headquarters
}

// find returns the log of a name from which a site sends. It may have been split from that
// site, and have another one's name.
func find(ctx context.Context, q store.Querier, site, name string) (l siteLog, found bool, err error) {
	l.name = name
	found, err = store.Found(q.QueryRowContext(ctx, `SELECT number, site, log_id, first_seq, last_seq, event_id, position, through, taken, known, before_event_id, parted,
			coalesce((SELECT max(number) FROM fleet_logs n WHERE n.site = l.site AND n.log_id = l.log_id AND n.number > l.number), 0), moved
		FROM fleet_logs l WHERE name = ?1 AND (site = ?2 OR via = ?2)`, name, site),
		&l.number, &l.site, &l.logID, &l.firstSeq, &l.lastSeq, &l.eventID, &l.position, &l.through, &l.taken, &l.known, &l.before, &l.parted, &l.next, &l.moved)
	return l, found, err
}

// unknown returns the answer about a log that is not here: a, unless the site has moved.
func unknown(ctx context.Context, q store.Querier, site string, a fleet.Answer) (fleet.Answer, error) {
	var gone bool
	err := q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM fleet_logs WHERE site = ? AND moved = 1)`, site).Scan(&gone)
	if gone {
		a = fleet.Answer{Error: moved}
	}
	return a, err
}

func (l *siteLog) answer() fleet.Answer {
	if l.moved {
		return fleet.Answer{Error: moved}
	}
	return fleet.Answer{Exists: true, FirstSeq: l.firstSeq, LastSeq: l.lastSeq, EventID: l.eventID, Position: l.position}
}

// begin makes room for a log, and removes unused logs that a crash of its node has left.
func (h *Headquarters) begin(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	err = h.db.Update(ctx, func(tx *store.Tx) error {
		var err error
		if a, err = unknown(ctx, tx, site, fleet.Answer{}); err != nil || a.Error != "" {
			return err
		}
		if _, err := tx.ExecContext(ctx, `DELETE FROM fleet_logs WHERE site = ? AND log_id = ? AND last_seq < first_seq`, site, q.LogID); err != nil {
			return err
		}
		_, err = tx.ExecContext(ctx, `INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, head, began_at, seen_at, before_event_id)
			VALUES (?1, ?2, ?3, ?4, ?5, ?5 - 1, ?6, ?7, ?7, coalesce((SELECT event_id FROM fleet_logs WHERE site = ?1 AND log_id = ?3 ORDER BY number DESC LIMIT 1), ''))`,
			site, q.Name, q.LogID, q.Host, int64(max(q.Seq, 1)), q.Head, tx.Now().UnixMicro())
		if err != nil {
			return err
		}
		l, _, err := find(ctx, tx, site, q.Name)
		a = l.answer()
		return err
	})
	return a, err
}

// take puts events into the log and advances the place of their site's log past them, in
// one transaction, which is on disk when take returns.
func (h *Headquarters) take(ctx context.Context, site string, q *fleet.Question) (a fleet.Answer, err error) {
	var l siteLog
	err = h.db.Update(ctx, func(tx *store.Tx) (err error) {
		var found bool
		l, found, err = find(ctx, tx, site, q.Name)
		switch {
		case err != nil:
			return err
		case !found:
			a, err = unknown(ctx, tx, site, fleet.Answer{Error: fleet.Conflict})
			return err
		case l.moved:
			a = l.answer()
			return nil
		case l.lastSeq != q.Seq:
			a = l.answer()
			a.Error = fleet.Conflict
			return nil
		case l.eventID == "" && q.Prev > 0:
			if err := l.noteMissing(ctx, tx, q.Prev); err != nil {
				return err
			}
		}
		taken, stored, reason, refusedID := l.taken, 0, "", ""
		for i := range q.Items {
			if reason, err = h.takeEvent(ctx, tx, &l, &q.Items[i]); err != nil {
				return fmt.Errorf("event %s at position %d of site %s: %w", q.Items[i].ID, q.Items[i].Position, site, err)
			}
			if reason != "" {
				refusedID = q.Items[i].ID
				break
			}
			stored++
		}
		if l.taken > taken && l.next > 0 { // both go on
			if _, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET parted = 1 WHERE number = ? AND parted = 0`, l.next); err != nil {
				return err
			}
		}
		_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET last_seq = ?, event_id = ?, position = ?, through = ?, taken = ?, known = ?, before_event_id = ?, parted = ?, host = ?,
				refused_id = CASE ?10 WHEN '' THEN refused_id ELSE ?10 END, refused = CASE ?10 WHEN '' THEN refused ELSE ?11 END WHERE number = ?12`,
			int64(l.lastSeq), l.eventID, l.position, l.through, l.taken, l.known, l.before, l.parted, q.Host, refusedID, reason, l.number)
		a = l.answer()
		if a.Stored = stored; reason != "" {
			a.Error, a.Reason = fleet.Refused, reason
		}
		return err
	})
	if err == nil && a.Exists {
		if a.Error == fleet.Refused {
			q.Held, q.Waits = max(q.Held, 1), max(q.Waits, 1) // as the node will find out
		}
		h.see(l.number, q)
	}
	return a, err
}

// noteMissing records what a new log can no longer send: events that its node pruned before
// headquarters had them.
func (l *siteLog) noteMissing(ctx context.Context, tx *store.Tx, prev int64) error {
	var there int64
	err := tx.QueryRowContext(ctx, `SELECT coalesce(max(through), 0) FROM fleet_logs WHERE site = ? AND log_id = ?`, l.site, l.logID).Scan(&there)
	if err != nil {
		return err
	}
	l.before = "" // it may be among what was pruned
	if there >= prev {
		return nil
	}
	_, err = tx.ExecContext(ctx, `UPDATE fleet_logs SET missing_after = ?, missing_through = ? WHERE number = ?`, there, prev, l.number)
	return err
}

// takeEvent puts an event into the log unless it has come in before, and advances the
// site's log past it. reason says why it cannot be taken.
func (h *Headquarters) takeEvent(ctx context.Context, tx *store.Tx, l *siteLog, e *fleet.Event) (reason string, err error) {
	id, err := ulid.ParseStrict(e.ID)
	if err != nil {
		return "its id is not a ULID", nil
	}
	isNew, reason, err := h.receive(ctx, tx, l, e, id)
	if err == nil && reason == "" && !isNew {
		l.known++
	}
	if err != nil || reason != "" {
		return reason, err
	}
	if isNew {
		l.taken++
		l.parted = l.parted || l.before != "" // it lacks the last event of the log before
	}
	if e.ID == l.before {
		l.before = ""
	}
	l.lastSeq++
	l.eventID, l.position, l.through = e.ID, e.Position, max(l.through, e.Position)
	return "", nil
}

// receive puts an event into the log under its id. If another site has used the id for an
// event of its own, such as one that was made from the row number 1, this event gets a
// different, deterministic id.
func (h *Headquarters) receive(ctx context.Context, tx *store.Tx, l *siteLog, e *fleet.Event, id ulid.ULID) (isNew bool, reason string, err error) {
	for {
		n, err := store.Affected(tx.ExecContext(ctx, `INSERT INTO fleet_known (event_id, log) VALUES (?, ?) ON CONFLICT DO NOTHING`, id[:], l.number))
		if err != nil {
			return false, "", err
		}
		if n == 1 {
			r, err := h.log.Receive(ctx, tx, h.received(l, e, id))
			switch {
			case errors.Is(err, outbox.ErrInvalidEvent), errors.Is(err, outbox.ErrUnknownVersion):
				_, undo := tx.ExecContext(ctx, `DELETE FROM fleet_known WHERE event_id = ?`, id[:])
				return false, err.Error(), undo
			case err != nil:
				return false, "", err
			case !r.Differs:
				return !r.Known, "", nil
			}
		} else if same, err := l.has(ctx, tx, e, id); same || err != nil {
			return false, "", err
		}
		sum := sha256.Sum256([]byte(l.site + "\x00" + id.String()))
		_ = id.SetEntropy(sum[:10]) // fails for another length
	}
}

// has reports whether a known event is this one: it came from this site, or from this log
// under another site's name, or is still in the log here with the same time and payload.
func (l *siteLog) has(ctx context.Context, tx *store.Tx, e *fleet.Event, id ulid.ULID) (same bool, err error) {
	err = tx.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM fleet_known k JOIN fleet_logs l ON l.number = k.log WHERE k.event_id = ?1 AND (l.site = ?2 OR l.log_id = ?3))
		OR EXISTS (SELECT 1 FROM outbox WHERE event_id = ?4 AND type = ?5 AND payload = ?6 AND json_extract(headers, '$.occurred_at') = ?7)`,
		id[:], l.site, l.logID, id.String(), e.Type, e.Payload, occurredAt(e)).Scan(&same)
	return same, err
}

func occurredAt(e *fleet.Event) string {
	return time.UnixMicro(e.CreatedAt).UTC().Format(time.RFC3339Nano)
}

// received is a site's event as headquarters stores it.
func (h *Headquarters) received(l *siteLog, e *fleet.Event, id ulid.ULID) outbox.Received {
	r := outbox.Received{CreatedAt: time.UnixMicro(e.CreatedAt), Origin: map[string]string{
		SiteHeader: l.site, PositionHeader: strconv.FormatInt(e.Position, 10), LogHeader: l.name}}
	r.Event = outbox.Event{ID: id.String(), AggregateType: e.AggregateType, AggregateID: e.AggregateID, Type: e.Type, SchemaVersion: e.SchemaVersion,
		ContentType: e.ContentType, Payload: e.Payload}
	if !h.opts.KeepIDs {
		r.AggregateID = l.site + "/" + e.AggregateID
	}
	if err := json.Unmarshal([]byte(e.Headers), &r.Headers); err != nil {
		r.Headers = nil // no reader of the site's log could read them either
	}
	delete(r.Headers, outbox.NotBefore) // the site has waited for it, by its own clock
	return r
}
