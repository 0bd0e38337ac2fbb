package fleet

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"encoding/json"

	"outlog/internal/base/private"
	"outlog/store"
)

// contactState records a site's last contact with headquarters. It is stored as JSON in the column
// mark_before of the relay's row. Older versions of the node did not write it.
type contactState struct {
	// Peer is the PeerID under which headquarters last responded.
	Peer string `json:"peer,omitempty"`

	// These describe the last site log whose VerbBegin headquarters has acknowledged.
	LogName       string `json:"name,omitempty"`
	FirstSeq      uint64 `json:"first,omitempty"`
	StartPosition int64  `json:"after,omitempty"`
}

// PeerID identifies the combination of a site's name and headquarters' URL. It is a hash,
// because the URL may contain a password.
func PeerID(site, url string) string {
	sum := sha256.Sum256([]byte(site + " " + url))
	return hex.EncodeToString(sum[:8])
}

// savedCursor is the node's stored record of how far it has uploaded its local log.
type savedCursor struct {
	// logName is the name of the current site log.
	logName string
	// fileID is the database's platform.FileID when both sides last agreed, or "" if it is unknown.
	fileID string
	// position is how far the relay has got in the local log.
	position int64
	// prunedThrough is the last position that the node has pruned from the local log.
	prunedThrough int64
	// seq is the sequence number at which the node expects the site log to end.
	seq uint64
	// lastAcked is the last event that headquarters has acknowledged.
	lastAcked EventRef
	contact   contactState
}

// readSavedCursor reads how far this node has uploaded its local log to headquarters. It returns the
// zero value if the node has never been a site.
func readSavedCursor(ctx context.Context, q store.Querier) (saved savedCursor, err error) {
	// outlog_relay has a row for each relay. The row 'upstream' stores the site log's name in the
	// column mark, and a contactState in mark_before. The subquery finds the creation time of the
	// last acknowledged event; 0 means that the local log does not have that event.
	var contactJSON []byte
	row := q.QueryRowContext(ctx, `
		SELECT r.mark AS site_log_name, r.file, r.mark_before AS contact_json,
			r.position, m.pruned_through, r.stream_seq,
			r.event_id, coalesce((SELECT created_at FROM outbox WHERE event_id = r.event_id), 0)
		FROM outlog_relay r, outlog_meta m
		WHERE r.name = 'upstream'`)
	_, err = store.Found(row,
		&saved.logName, &saved.fileID, &contactJSON,
		&saved.position, &saved.prunedThrough, &saved.seq,
		&saved.lastAcked.ID, &saved.lastAcked.CreatedAt)
	if err != nil {
		return saved, err
	}

	if json.Unmarshal(contactJSON, &saved.contact) != nil {
		saved.contact = contactState{LogName: saved.logName} // An older version has written the row.
	}
	return saved, nil
}

// isCopy reports whether the database file has been copied or restored since both sides last agreed.
func (u *Upstream) isCopy(saved savedCursor) bool {
	return saved.fileID != "" && saved.fileID != u.fileID
}

// saveState stores the name of the site log, the database's file id and the last contact with
// headquarters. It reuses the NATS relay's columns: mark for the name, mark_before for the contact.
func (u *Upstream) saveState(ctx context.Context, logName, fileID string, contact contactState) error {
	text, _ := json.Marshal(contact) // This type always encodes.
	return u.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx,
			`UPDATE outlog_relay SET mark = ?, file = ?, mark_before = ? WHERE name = 'upstream'`,
			logName, fileID, string(text))
		return err
	})
}

// HasConnected reports whether this node has saved a contact with the headquarters that peer
// identifies (see PeerID). An empty peer matches any contact. A contact that an older version has
// saved has no PeerID, and matches any peer.
func HasConnected(ctx context.Context, q store.Querier, peer string) (bool, error) {
	saved, err := readSavedCursor(ctx, q)
	if err != nil {
		return false, err
	}

	isSamePeer := peer == "" || saved.contact.Peer == "" || saved.contact.Peer == peer
	return saved.logName != "" && isSamePeer, nil
}

// describePreviousLog describes the site log that the node is about to leave. Headquarters counts
// the lost events from this description. The result is nil if the node has had no site log yet.
// The new site log will start after startPosition.
func (u *Upstream) describePreviousLog(
	ctx context.Context, saved savedCursor, startPosition int64,
) (*PreviousLog, error) {
	contact := saved.contact
	if contact.LogName == "" {
		return nil, nil
	}
	previous := &PreviousLog{
		Name:          contact.LogName,
		LastSeq:       saved.seq,
		FirstSeq:      contact.FirstSeq,
		StartPosition: contact.StartPosition,
	}

	// Find where the previous site log ends at headquarters. An unknown site log counts as empty, and
	// so ends just before its first sequence number.
	endSeq := max(contact.FirstSeq, 1) - 1
	var endPosition int64
	if u.isKnownAtHeadquarters(contact.LogName) {
		endSeq, endPosition = u.lastTail.LastSeq, u.lastTail.Position
	}

	var err error
	previous.ResendCount, err = u.countResends(ctx, endSeq, endPosition, startPosition, saved.prunedThrough)
	return previous, err
}

// isKnownAtHeadquarters reports whether the last VerbTail request asked for this site log, and
// headquarters had it.
func (u *Upstream) isKnownAtHeadquarters(logName string) bool {
	return u.lastTail.Exists && u.logName == logName
}

// countResends counts the events that headquarters has acknowledged and then lost, but that the
// node will send again in a new site log.
//
// Headquarters has the old site log up to oldEndSeq and oldEndPosition. The new site log starts
// after newStartPosition. The node has pruned its local log up to prunedThrough.
func (u *Upstream) countResends(
	ctx context.Context, oldEndSeq uint64, oldEndPosition, newStartPosition, prunedThrough int64,
) (count uint64, err error) {
	// Each publication (batch) maps a range of local positions to the sequence numbers under which
	// they were uploaded. Only batches that end after oldEndSeq can contain lost events. Count rows
	// instead of subtracting positions, because backups and retention leave holes.
	const query = `
		SELECT count(*)
		FROM outlog_upstream_publications batch
		JOIN outbox o ON o.position BETWEEN batch.first_position AND batch.last_position
		WHERE batch.last_stream_seq > :end_seq AND (
			-- The new site log includes the event,
			(o.position > :start_position
				-- and headquarters lacks either its whole batch or this part of the batch.
				AND (batch.first_stream_seq > :end_seq OR o.position > :end_position))
			-- Or pruning has kept the event because it was parked. A relay that starts over resends it.
			OR (batch.last_position <= :pruned_through AND :starts_over))`

	err = private.Reader(u.db).QueryRowContext(ctx, query,
		sql.Named("end_seq", int64(oldEndSeq)),
		sql.Named("start_position", newStartPosition),
		sql.Named("end_position", oldEndPosition),
		sql.Named("pruned_through", prunedThrough),
		sql.Named("starts_over", !u.lastTail.HasLastAcked),
	).Scan(&count)
	return count, err
}

// needsNewLog reports whether the node must begin a new site log, because headquarters' last
// response (u.lastTail) shows that events may be lost. Beginning a site log is what makes
// headquarters count the losses of the previous one.
func (u *Upstream) needsNewLog(ctx context.Context, saved savedCursor) (bool, error) {
	tail := u.lastTail
	switch {
	case tail.BothRestored:
		// Both sides were restored, so both may lack the same events.
		return true, nil

	case tail.ReportedHead != nil && tail.ReportedHead.Position > saved.position:
		// The node once reported this event as unsent. If the event is gone, the node was restored.
		stillHasBacklog, err := u.hasEvent(ctx, tail.ReportedHead.Position, tail.ReportedHead.ID)
		return !stillHasBacklog, err

	case tail.Exists && tail.LastSeq < saved.seq:
		// Headquarters has fewer events than it has acknowledged, so it was restored. The site log
		// can continue only if the node still has all the missing events to send again.
		previous, err := u.describePreviousLog(ctx, saved, saved.prunedThrough)
		if err != nil {
			return false, err
		}
		return previous != nil && previous.LostEvents(tail.LastSeq) > 0, nil
	}
	return false, nil
}

// isIntact reports whether the site log that the node is about to leave shows no sign of lost
// events. That requires three things: headquarters knows the site log, needsNewLog finds no loss,
// and the local log still has the event with which the site log ends at headquarters.
func (u *Upstream) isIntact(ctx context.Context, saved savedCursor) (bool, error) {
	if !u.isKnownAtHeadquarters(saved.contact.LogName) {
		return false, nil
	}

	mayHaveLostEvents, err := u.needsNewLog(ctx, saved)
	if err != nil {
		return false, err
	}
	if mayHaveLostEvents {
		return false, nil
	}

	if u.lastTail.EventID == "" {
		return true, nil // The site log is empty.
	}
	return u.hasEvent(ctx, u.lastTail.Position, u.lastTail.EventID)
}

// hasEvent reports whether the local log has this event at this position.
func (u *Upstream) hasEvent(ctx context.Context, position int64, eventID string) (bool, error) {
	const query = `SELECT 1 FROM outbox WHERE position = ? AND event_id = ?`

	return store.Found(private.Reader(u.db).QueryRowContext(ctx, query, position, eventID), new(int))
}
