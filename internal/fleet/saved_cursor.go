package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"

	"outlog/internal/base/logrow"
	"outlog/internal/base/relayrow"
	"outlog/store"
)

// contactState records a site's last contact with headquarters. It is stored as JSON in
// relayrow.Site. Older versions of the node did not write it.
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
	site, err := relayrow.ReadSite(ctx, q)
	if err != nil {
		return saved, err
	}
	saved.logName, saved.fileID = site.LogName, site.FileID

	// The subquery finds the creation time of the last acknowledged event; 0 means that the local log
	// does not have that event.
	row := q.QueryRowContext(ctx, `
		SELECT r.position, m.pruned_through, r.stream_seq,
			r.event_id, coalesce((SELECT created_at FROM outbox WHERE event_id = r.event_id), 0)
		FROM outlog_relay r, `+logrow.RowSQL+` m
		WHERE r.name = ?`, string(relayrow.Upstream))
	_, err = store.Found(row,
		&saved.position, &saved.prunedThrough, &saved.seq,
		&saved.lastAcked.ID, &saved.lastAcked.CreatedAt)
	if err != nil {
		return saved, err
	}

	if json.Unmarshal([]byte(site.ContactJSON), &saved.contact) != nil {
		// No contact is stored: the row is missing or new, or an older version of outlog wrote it.
		saved.contact = contactState{LogName: saved.logName}
	}
	return saved, nil
}

// isCopy reports whether the database file has been copied or restored since both sides last agreed.
func (u *Upstream) isCopy(saved savedCursor) bool {
	return saved.fileID != "" && saved.fileID != u.fileID
}

// saveState stores the name of the site log, the database's file id and the last contact with
// headquarters.
func (u *Upstream) saveState(ctx context.Context, logName, fileID string, contact contactState) error {
	text, _ := json.Marshal(contact) // This type always encodes.
	return u.db.Update(ctx, func(tx *store.Tx) error {
		return relayrow.Site{LogName: logName, FileID: fileID, ContactJSON: string(text)}.Save(ctx, tx)
	})
}

// saveContact stores which headquarters the node has reached (its PeerID), and the id of the node's
// database file. It skips the write if saved already has both values.
func (u *Upstream) saveContact(ctx context.Context, saved savedCursor, fileID string) error {
	if saved.contact.Peer == u.currentConn.peer && saved.fileID == fileID {
		return nil
	}
	saved.contact.Peer = u.currentConn.peer
	return u.saveState(ctx, u.logName, fileID, saved.contact)
}

// HasConnected reports whether the node's database shows that it has reached a given headquarters.
// peer is a PeerID, or "" for any headquarters.
func HasConnected(ctx context.Context, q store.Querier, peer string) (bool, error) {
	saved, err := readSavedCursor(ctx, q)
	if err != nil {
		return false, err
	}

	hasSiteLog := saved.logName != ""
	isSavedPeerUnknown := saved.contact.Peer == "" // Older versions did not save it.
	peerMatches := peer == "" || isSavedPeerUnknown || peer == saved.contact.Peer
	return hasSiteLog && peerMatches, nil
}
