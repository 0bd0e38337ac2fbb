package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"outlog/internal/base/private"
	"outlog/store"
)

// exchangeState is what a site remembers of its exchanges with headquarters. It is stored as JSON in
// mark_before of the relay's row, and is zero in a log that an older version wrote.
type exchangeState struct {
	Peer string `json:"peer,omitempty"` // the PeerOf under which headquarters last responded
	// The log that headquarters confirmed last, with Question.Seq and Question.Prev of its Begin.
	Name  string `json:"name,omitempty"`
	First uint64 `json:"first,omitempty"`
	After int64  `json:"after,omitempty"`
}

// PeerOf identifies a site's name together with its way to headquarters. It is a hash, because
// a URL may contain a password.
func PeerOf(site, url string) string {
	sum := sha256.Sum256([]byte(site + " " + url))
	return hex.EncodeToString(sum[:8])
}

// stored is the relay's cursor as the database has it.
type stored struct {
	name             string
	file             string // platform.FileID when both ends last agreed, "" if it is unknown
	position, pruned int64
	seq              uint64
	last             Last
	contact          exchangeState
}

func readStored(ctx context.Context, q store.Querier) (s stored, err error) {
	var text []byte
	_, err = store.Found(q.QueryRowContext(ctx, `SELECT r.mark, r.file, r.mark_before, r.position, m.pruned_through, r.stream_seq, r.event_id,
			coalesce((SELECT created_at FROM outbox WHERE event_id = r.event_id), 0)
		FROM outlog_relay r, outlog_meta m WHERE r.name = 'upstream'`), &s.name, &s.file, &text, &s.position, &s.pruned, &s.seq, &s.last.ID, &s.last.CreatedAt)
	if json.Unmarshal(text, &s.contact) != nil {
		s.contact = exchangeState{Name: s.name}
	}
	return s, err
}

// isCopy returns Question.Copy.
func (u *Upstream) isCopy(s stored) bool { return s.file != "" && s.file != u.file }

// remember stores the name under which the site sends, its file and its contact.
func (u *Upstream) remember(ctx context.Context, name, file string, c exchangeState) error {
	text, _ := json.Marshal(c) // none of its values can fail
	return u.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET mark = ?, file = ?, mark_before = ? WHERE name = 'upstream'`, name, file, string(text))
		return err
	})
}

// HasConnected reports whether headquarters has ever responded to the site of a log, under
// this PeerOf. An empty peer stands for any.
func HasConnected(ctx context.Context, q store.Querier, peer string) (bool, error) {
	s, err := readStored(ctx, q)
	return s.name != "" && (peer == "" || s.contact.Peer == "" || s.contact.Peer == peer), err
}

// from describes the log in which the site has sent so far, for a new one that begins after a
// position. It returns nil if there was none.
func (u *Upstream) from(ctx context.Context, s stored, after int64) (*From, error) {
	c := s.contact
	if c.Name == "" {
		return nil, nil
	}
	f := &From{Name: c.Name, Seq: s.seq, First: c.First, After: c.After}
	has, position := max(c.First, 1)-1, int64(0)
	if u.looked.Exists && u.name == c.Name {
		has, position = u.looked.LastSeq, u.looked.Position
	}
	// Rows are counted, because a backup and retention both leave gaps in positions. An event
	// that was parked has a publication of its own, with the number under which it was sent. The
	// relay sends it again even if pruning has passed it.
	err := private.Reader(u.db).QueryRowContext(ctx, `SELECT count(*) FROM outlog_upstream_publications p
		JOIN outbox o ON o.position BETWEEN p.first_position AND p.last_position
		WHERE p.last_stream_seq > ?1
			AND (o.position > max(?2, iif(p.first_stream_seq <= ?1, ?3, 0)) OR p.last_position <= ?4 AND NOT ?5)`,
		int64(has), after, position, s.pruned, u.looked.Kept).Scan(&f.Resent)
	return f, err
}

// needsNewLog reports whether the site must leave the log that the last Look has described, so
// that headquarters counts what is lost. That is so if the site lacks the newest event that it
// has reported, or has pruned events that headquarters no longer has, or if both ends were restored.
func (u *Upstream) needsNewLog(ctx context.Context, s stored) (must bool, err error) {
	switch a := u.looked; {
	case a.Unheard:
		must = true
	case a.Reported != nil && a.Reported.Position > s.position:
		hasReported, err := u.hasEvent(ctx, a.Reported.Position, a.Reported.ID)
		return !hasReported, err
	case a.Exists && a.LastSeq < s.seq:
		var f *From
		f, err = u.from(ctx, s, s.pruned)
		must = f != nil && f.Lost(a.LastSeq) > 0
	}
	return must, err
}

// isIntact returns From.Intact for the log that the last Look has described.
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
