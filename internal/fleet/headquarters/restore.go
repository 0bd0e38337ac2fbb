package headquarters

import (
	"context"
	"database/sql"
	"fmt"

	"outlog/internal/base/platform"
	"outlog/store"
)

// RecordStart records whether headquarters was restored, and keeps its downtime from causing alarms
// about silent sites. isBackup is true if the database is a backup that has not been used yet. Call it
// before Run and StartHub.
func (h *Headquarters) RecordStart(ctx context.Context, isBackup bool) error {
	if err := h.detectRestore(ctx, isBackup); err != nil {
		return fmt.Errorf("check whether headquarters was restored: %w", err)
	}

	if err := h.discountDowntime(ctx); err != nil {
		// The debug level is enough, because the health check reports an unwritable database.
		h.opts.Logger.Debug("could not subtract the downtime from the sites' silence", "error", err)
	}
	return nil
}

// detectRestore stores the database's file id. It records a restore if the database is a
// backup, or is a different file than at the last start.
func (h *Headquarters) detectRestore(ctx context.Context, isBackup bool) error {
	var lastFileID string
	fileID := platform.FileID(h.db.Path())
	err := h.reader.QueryRowContext(ctx, `SELECT file FROM fleet_state`).Scan(&lastFileID)
	if err != nil {
		return err
	}

	isDifferentFile := lastFileID != "" && fileID != "" && fileID != lastFileID // An empty id is unknown.
	switch {
	case isBackup || isDifferentFile:
		// An operator must confirm that the restored tokens are still the right ones.
		return h.db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET file = ?, restored_at = ?, confirmed = 0`,
				fileID, tx.Now().UnixMicro())
			return err
		})

	case fileID != lastFileID:
		// One of the two ids is unknown, as at the first start.
		return h.db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET file = ?`, fileID)
			return err
		})
	}
	return nil
}

// recordRestoreRevealedBy records that headquarters was restored, when a node shows that events of its
// site log are missing here. This catches a restored disk snapshot, whose unchanged file id hides it
// from detectRestore. An operator must then confirm the tokens again.
func (h *Headquarters) recordRestoreRevealedBy(ctx context.Context, log *siteLog) error {
	// Many sites may reveal the same restore. Skip it if one was recorded since this log was last seen.
	const isAlreadyRecorded = `restored_at > (SELECT seen_at FROM fleet_logs WHERE number = :log)`

	return h.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `
			UPDATE fleet_state
			SET restored_at = :now, confirmed = 0
			WHERE NOT (`+isAlreadyRecorded+`)`,
			sql.Named("now", tx.Now().UnixMicro()),
			sql.Named("log", log.number))
		return err
	})
}
