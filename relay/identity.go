package relay

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"outlog/internal/base/platform"
	"outlog/store"
)

// A database file can be copied: by a backup that starts beside the original, or
// with the image of a machine. On an external server the copy finds the original's
// stream, which agrees with its log, and would publish to it.
//
// So each run of a relay marks its stream with a random text, and notes the text in
// the database, together with the file that the database is in. A stream whose mark
// this file does not know belongs to another database: the relay leaves it alone
// until a person decides. A copy is another file, so it knows no mark.

// anyMark in outlog_relay.mark accepts the stream whatever its mark is.
const anyMark = "*"

// ownsMark reports whether this database file has written a mark, or was told to
// accept any.
func (r *Relay) ownsMark(ctx context.Context, mark string) (known bool, err error) {
	if !r.opts.External || mark == "" {
		return true, nil
	}
	err = r.db.Reader().QueryRowContext(ctx, `SELECT file = ? AND (mark = ? OR ? IN (mark, mark_before)) FROM outlog_relay WHERE name = 'main'`,
		platform.FileID(r.db.Path()), anyMark, mark).Scan(&known)
	return known, err
}

// claimStream marks the stream for this run. done is false when the relay has to look
// at the stream once more before it publishes.
func (r *Relay) claimStream(ctx context.Context, t Tail) (done bool, err error) {
	c, ok := r.pub.(Claimer)
	stillOurs := r.claimed && (r.mark == "" || t.Mark == r.mark)
	if !ok || stillOurs {
		return true, nil
	}
	if r.mark == "" && r.opts.External {
		mark := rand.Text()
		err := r.guardedDurable(ctx, func(tx *store.Tx) error { return setMark(ctx, r.db, tx, mark, t.Mark) })
		if err != nil {
			return false, fmt.Errorf("note the stream's mark: %w", err)
		}
		r.mark = mark
	}
	err = c.Claim(ctx, r.mark)
	if errors.Is(err, ErrNoMark) {
		r.mark = ""
		r.risk = fmt.Sprintf("a copy of this database could take it over: %v", err)
		err = nil
	}
	r.claimed = err == nil
	return false, err
}

func setMark(ctx context.Context, db *store.DB, tx *store.Tx, mark, before string) error {
	_, err := tx.ExecContext(ctx, `UPDATE outlog_relay SET file = ?, mark = ?, mark_before = ? WHERE name = 'main'`,
		platform.FileID(db.Path()), mark, before)
	return err
}

// KeepStream lets a copy of a database take over the original's stream. The original
// database must never be used again. KeepStream may be called while a relay runs.
//
// For package internal/cli of this module.
func KeepStream(ctx context.Context, db *store.DB) error {
	return db.Update(ctx, func(tx *store.Tx) error { return setMark(ctx, db, tx, anyMark, "") })
}

// NewStream gives a copied log a new id, so that it gets its own stream. No node may be
// running on the database.
//
// For package internal/cli of this module.
func NewStream(ctx context.Context, db *store.DB) (logID string, err error) {
	err = db.Update(ctx, func(tx *store.Tx) error {
		if err := setMark(ctx, db, tx, "", ""); err != nil {
			return err
		}
		return tx.QueryRowContext(ctx, `UPDATE outlog_meta SET log_id = lower(hex(randomblob(8))) RETURNING log_id`).Scan(&logID)
	})
	return logID, err
}
