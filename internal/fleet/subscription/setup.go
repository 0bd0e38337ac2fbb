package subscription

import (
	"context"
	"errors"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/internal/engine/parked"
	"outlog/store"
)

// KeepTally makes the log's relay put a tally into each message from now on, so that it can have subscribers.
func KeepTally(ctx context.Context, db *store.DB) error {
	isKept, err := store.Found(private.Reader(db).QueryRowContext(ctx, `SELECT 1 FROM outlog_relay WHERE name = 'tally'`), new(int))
	if err != nil {
		return err
	}
	if isKept {
		return nil
	}

	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `INSERT INTO outlog_relay (name) VALUES ('tally')`)
		return err
	})
}

// HasSubscribed reports whether a log has ever had a subscription.
func HasSubscribed(ctx context.Context, q store.Querier) (bool, error) {
	return parked.HasTable(ctx, q, "outlog_subscriptions")
}

// ErrCopy means that the original of this database may still handle the same events.
var ErrCopy = errors.New("this database is a copy or a restored backup")

// DetectCopy holds all subscriptions if the database is an unused backup, or another file than at the last
// start. consumerstate.ConfirmSubscriber releases them.
func DetectCopy(ctx context.Context, db *store.DB, isBackup bool) error {
	// An empty file id is unknown. An application's own file may look like a backup when it first gets a log.
	const query = `
		UPDATE outlog_relay SET file = ?1, mark = iif(
			(?2 AND EXISTS (SELECT 1 FROM outlog_subscriptions)) OR (file NOT IN ('', ?1) AND ?1 <> ''), 'copy', mark)
		WHERE name = 'subscriber' AND (?2 OR file <> ?1)`

	return db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, query, platform.FileID(db.Path()), isBackup)
		return err
	})
}

// checkNotCopy returns ErrCopy while DetectCopy holds the subscriptions.
func checkNotCopy(ctx context.Context, q store.Querier) error {
	isCopy, err := store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM outlog_relay WHERE name = 'subscriber' AND mark = 'copy'`), new(int))
	if isCopy {
		return ErrCopy
	}
	return err
}

// MarkFormer records which stored subscriptions the program no longer has. They keep their cursors, for a
// rollback of the program.
func MarkFormer(ctx context.Context, db *store.DB, isConfigured func(name string) bool) error {
	return db.UpdateLazy(ctx, func(tx *store.Tx) error {
		rows, err := readRows(ctx, tx)
		if err != nil {
			return err
		}

		for _, r := range rows {
			if isConfigured(r.name) {
				continue
			}
			r.link.wait(Former, "")
			if err := r.write(ctx, tx); err != nil {
				return err
			}
		}
		return nil
	})
}
