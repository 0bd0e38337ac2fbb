package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"outlog/internal/base/private"
	"outlog/store"
)

// contactState records a site's last contact with headquarters. It is stored as JSON in the
// column mark_before of the relay's row. Older versions did not write it.
type exchangeState struct {
	// Peer is the PeerID under which headquarters last responded.
	Peer string `json:"peer,omitempty"`

	// These describe the last site log whose VerbBegin headquarters has confirmed.
	Name  string `json:"name,omitempty"`
	First uint64 `json:"first,omitempty"`
	After int64  `json:"after,omitempty"`
}

// PeerID identifies the combination of a site's name and headquarters' URL. It is a hash,
// because the URL may contain a password.
func PeerOf(site, url string) string {
	sum := sha256.Sum256([]byte(site + " " + url))
	return hex.EncodeToString(sum[:8])
}

// savedCursor is the upstream relay's state as the database has it.
type stored struct {
	name string
	// fileID is the database's platform.FileID when both ends last agreed, or "" if it is unknown.
	file     string
	position int64
	pruned   int64
	seq      uint64
	last     Last
	contact  exchangeState
}

// readSavedCursor returns the zero value if the node has never been a site.
func readStored(ctx context.Context, q store.Querier) (s stored, err error) {
	var contactJSON []byte
	row := q.QueryRowContext(ctx, `
		SELECT r.mark, r.file, r.mark_before, r.position, m.pruned_through, r.stream_seq, r.event_id,
			coalesce((SELECT created_at FROM outbox WHERE event_id = r.event_id), 0)
		FROM outlog_relay r, outlog_meta m
		WHERE r.name = 'upstream'`)
	_, err = store.Found(row, &s.name, &s.file, &contactJSON, &s.position, &s.pruned,
		&s.seq, &s.last.ID, &s.last.CreatedAt)
	if err != nil {
		return s, err
	}

	if json.Unmarshal(contactJSON, &s.contact) != nil {
		s.contact = exchangeState{Name: s.name} // An older version has written the row.
	}
	return s, nil
}

// isCopy reports whether the database file has been copied or restored since both ends last
// agreed.
func (u *Upstream) isCopy(s stored) bool { return s.file != "" && s.file != u.file }

// saveState stores the name of the site log, the database's file id and the last contact.
func (u *Upstream) remember(ctx context.Context, name, file string, c exchangeState) error {
	text, _ := json.Marshal(c) // none of its values can fail
	return u.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx,
			`UPDATE outlog_relay SET mark = ?, file = ?, mark_before = ? WHERE name = 'upstream'`,
			name, file, string(text))
		return err
	})
}

// HasConnected reports whether headquarters has ever responded to this database's site under
// the given PeerID. An empty peer matches any.
func HasConnected(ctx context.Context, q store.Querier, peer string) (bool, error) {
	s, err := readStored(ctx, q)
	if err != nil {
		return false, err
	}

	isSamePeer := peer == "" || s.contact.Peer == "" || s.contact.Peer == peer
	return s.name != "" && isSamePeer, nil
}

// describePreviousLog describes the site log that the node has used so far, assuming that a new
// site log will send the events after startPosition. It returns nil if the node has not used
// any.
func (u *Upstream) from(ctx context.Context, s stored, after int64) (*From, error) {
	c := s.contact
	if c.Name == "" {
		return nil, nil
	}
	f := &From{
		Name:  c.Name,
		Seq:   s.seq,
		First: c.First,
		After: c.After,
	}

	// Find out where that log ends at headquarters. If headquarters does not know it, it is empty.
	has := max(c.First, 1) - 1
	var position int64
	if u.looked.Exists && u.name == c.Name {
		has, position = u.looked.LastSeq, u.looked.Position
	}

	// Count the events beyond that end that will be sent again. Positions cannot be subtracted,
	// because backups and retention leave gaps in them. An event that was parked has a publication
	// of its own, and the relay sends it again even if pruning has passed its position.
	err := private.Reader(u.db).QueryRowContext(ctx, `
		SELECT count(*)
		FROM outlog_upstream_publications p
		JOIN outbox o ON o.position BETWEEN p.first_position AND p.last_position
		WHERE p.last_stream_seq > ?1
			AND (o.position > max(?2, iif(p.first_stream_seq <= ?1, ?3, 0))
				OR (p.last_position <= ?4 AND NOT ?5))`,
		int64(has), after, position, s.pruned, u.looked.Kept).Scan(&f.Resent)
	return f, err
}

// needsNewLog reports whether lastTail shows that events may have been lost. The node must then
// begin a new site log, because headquarters counts losses only when a site log begins.
func (u *Upstream) needsNewLog(ctx context.Context, s stored) (bool, error) {
	tail := u.looked
	switch {
	case tail.Unheard:
		// Both ends were restored, so both may lack the same events.
		return true, nil

	case tail.Reported != nil && tail.Reported.Position > s.position:
		// The node has reported a backlog. It may have lost that backlog in a restore.
		hasReported, err := u.hasEvent(ctx, tail.Reported.Position, tail.Reported.ID)
		return !hasReported, err

	case tail.Exists && tail.LastSeq < s.seq:
		// Headquarters was restored. The node may have pruned the events that it needs again.
		previous, err := u.from(ctx, s, s.pruned)
		if err != nil {
			return false, err
		}
		return previous != nil && previous.Lost(tail.LastSeq) > 0, nil
	}
	return false, nil
}

// isIntact reports whether the node has lost nothing of the site log that lastTail describes.
// See PreviousLog.Intact.
func (u *Upstream) isIntact(ctx context.Context, s stored) (bool, error) {
	if !u.looked.Exists || u.name != s.contact.Name {
		return false, nil
	}

	hasLostEvents, err := u.needsNewLog(ctx, s)
	if err != nil {
		return false, err
	}
	if hasLostEvents {
		return false, nil
	}

	if u.looked.EventID == "" {
		return true, nil
	}
	return u.hasEvent(ctx, u.looked.Position, u.looked.EventID)
}

func (u *Upstream) hasEvent(ctx context.Context, position int64, eventID string) (bool, error) {
	const query = `SELECT 1 FROM outbox WHERE position = ? AND event_id = ?`

	return store.Found(private.Reader(u.db).QueryRowContext(ctx, query, position, eventID), new(int))
}
