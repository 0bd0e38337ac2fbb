package consumerstate

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// Takeover is what a log knows about an external stream that it continues after a recovery or a
// restore. It is stored as the row 'takeover' of outlog_relay, which most logs do not have.
type Takeover struct {
	// StreamID is the log id in the stream's default name.
	StreamID string
	// Allowed says that the relay may continue a stream that differs from the log, once.
	Allowed bool
	// AfterSeq is where the stream ended then. Messages up to it need not match the log.
	AfterSeq uint64
}

// ReadTakeover returns whether the log may take over an external stream, and at which sequence its
// last takeover happened. StreamID is the log's own id, unless it has inherited a stream.
func ReadTakeover(ctx context.Context, db *store.DB) (t Takeover, err error) {
	// The mark '*' is the permission. It counts only in the file that got it, and not in a copy.
	const query = `
		SELECT coalesce(nullif(stream, ''), log_id), coalesce(mark = '*' AND file = ?, false), coalesce(stream_seq, 0)
		FROM outlog_meta
		LEFT JOIN outlog_relay ON name = 'takeover'`

	err = private.Reader(db).QueryRowContext(ctx, query, platform.FileID(db.Path())).Scan(&t.StreamID, &t.Allowed, &t.AfterSeq)
	return t, err
}

// AllowTakeover permits the relay once to continue an external stream that differs from the log.
// The permission is stored as the mark '*' with the file's identity, so that a copy does not
// inherit it.
func AllowTakeover(ctx context.Context, db *store.DB, tx *store.Tx) error {
	const query = `
		INSERT INTO outlog_relay (name, mark, file) VALUES ('takeover', '*', ?1)
		ON CONFLICT (name) DO UPDATE SET mark = '*', file = ?1`

	_, err := tx.ExecContext(ctx, query, platform.FileID(db.Path()))
	return err
}

// RecordTakeover stores where an external stream ended when this log took it over.
func RecordTakeover(ctx context.Context, tx *store.Tx, afterSeq uint64) error {
	const query = `
		INSERT INTO outlog_relay (name, stream_seq) VALUES ('takeover', ?1)
		ON CONFLICT (name) DO UPDATE SET stream_seq = ?1`

	_, err := tx.ExecContext(ctx, query, afterSeq)
	return err
}

// EndTakeover clears Takeover.Allowed.
func EndTakeover(ctx context.Context, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET mark = '' WHERE name = 'takeover'`)
	return err
}

// ForgetStream removes all that connects a log with an inherited or claimed stream.
func ForgetStream(ctx context.Context, db *store.DB, tx *store.Tx) error {
	if err := os.RemoveAll(StreamClaimPath(db.Path())); err != nil {
		return err
	}
	_, err := tx.ExecContext(ctx, `DELETE FROM outlog_relay WHERE name = 'takeover'`)
	return err
}

// ConfirmSubscriber lets the subscriptions of a copied or restored database continue in this file.
func ConfirmSubscriber(ctx context.Context, db *store.DB, tx *store.Tx) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET file = ?, mark = '' WHERE name = 'subscriber'`, platform.FileID(db.Path()))
	return err
}

// streamClaim is a log's claim to an external stream. It is kept in a file next to the log, so
// that it survives the log's damage.
type streamClaim struct {
	StreamID     string `json:"stream_id"`
	Mark         string `json:"mark"`
	PreviousMark string `json:"previous_mark"`
	Location     string `json:"location"`
}

// StreamClaimPath returns the file that SaveStreamClaim writes.
func StreamClaimPath(database string) string { return database + ".stream" }

// locationOf returns a text that is the same for a log and its replacement, but not for a copy.
func locationOf(db *store.DB) string {
	return platform.FileID(filepath.Dir(db.Path())) + " " + filepath.Base(db.Path())
}

// SaveStreamClaim records which external stream the log owns, and the random marks that prove it.
// It uses a file next to the log, so that the replacement of a damaged log can inherit the stream.
func SaveStreamClaim(db *store.DB, streamID, mark, previousMark string) error {
	text, err := json.Marshal(streamClaim{streamID, mark, previousMark, locationOf(db)})
	if err != nil {
		return err
	}
	return platform.ReplaceFileDurably(StreamClaimPath(db.Path()), text)
}

// InheritStream gives a new log the external stream of the log that it replaces, if there was one.
// In a copied directory the log inherits only the stream's name, and an operator decides whether it
// may publish there.
func InheritStream(ctx context.Context, db *store.DB) error {
	// Only a log that has neither published (row 'main') nor inherited (row 'takeover') gets the
	// name.
	const inheritName = `
		INSERT INTO outlog_relay (name, stream)
		SELECT 'takeover', ?1 FROM outlog_relay WHERE name = 'main' AND stream = ''
		ON CONFLICT (name) DO UPDATE SET stream = ?1 WHERE stream = ''`
	// The marks are the random values with which a relay proves that a stream is its own.
	const inheritMarks = `
		UPDATE outlog_relay SET file = ?, mark = ?, mark_before = ?
		WHERE name = 'main' AND mark = ''`

	text, err := os.ReadFile(StreamClaimPath(db.Path()))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var claim streamClaim
	if json.Unmarshal(text, &claim) != nil {
		return nil // The relay will ask an operator if it needs the claim.
	}

	return db.Update(ctx, func(tx *store.Tx) error {
		inherited, err := store.Affected(tx.ExecContext(ctx, inheritName, claim.StreamID))
		if err != nil {
			return err
		}
		if inherited == 0 || claim.Location != locationOf(db) {
			return nil
		}

		if _, err := tx.ExecContext(ctx, inheritMarks, platform.FileID(db.Path()), claim.Mark, claim.PreviousMark); err != nil {
			return err
		}
		return AllowTakeover(ctx, db, tx)
	})
}
