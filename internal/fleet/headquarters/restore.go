package headquarters

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// This file handles three cases in which headquarters' stored state would mislead: the database
// was restored from a backup, headquarters was down, or its clock was wrong.

// RecordStart records whether headquarters was restored, and how long it was down. isBackup is
// true if the database is a backup that has not been used yet. Call it before Run and StartHub.
func (h *Headquarters) RecordStart(ctx context.Context, isBackup bool) error {
	if err := h.detectRestore(ctx, isBackup); err != nil {
		return fmt.Errorf("check whether headquarters was restored: %w", err)
	}

	if err := h.discountDowntime(ctx); err != nil {
		// The debug level is enough, because the health check reports an unwritable database.
		h.opts.Logger.Debug("could not record the downtime", "error", err)
	}
	return nil
}

// detectRestore stores the database's file id. It records a restore if the database is a
// backup, or is a different file than at the last start.
func (h *Headquarters) detectRestore(ctx context.Context, isBackup bool) error {
	var lastFileID string
	fileID := platform.FileID(h.db.Path())
	err := private.Reader(h.db).QueryRowContext(ctx, `SELECT file FROM fleet_state`).Scan(&lastFileID)
	if err != nil {
		return err
	}
	if !isBackup && fileID == lastFileID {
		return nil
	}

	isDifferentFile := lastFileID != "" && fileID != "" && fileID != lastFileID // An empty id is unknown.
	isRestored := isBackup || isDifferentFile
	return h.db.Update(ctx, func(tx *store.Tx) error {
		if !isRestored {
			// One of the two ids is unknown, as at the first start.
			_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET file = ?`, fileID)
			return err
		}

		// An operator must confirm that the restored tokens are still the right ones.
		_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET file = ?, restored_at = ?, confirmed = 0`,
			fileID, tx.Now().UnixMicro())
		return err
	})
}

// maxSiteBackoff is the longest delay between a site's retries while headquarters is down.
const maxSiteBackoff = 2 * time.Minute

// discountDowntime keeps headquarters' own downtime from counting as silence of the sites. It moves
// the start of each site log's silence (`quiet_from`) forward, and records a heartbeat.
func (h *Headquarters) discountDowntime(ctx context.Context) error {
	const (
		now        = `?1`
		maxBackoff = `?2`

		// Headquarters was still up at its last heartbeat, and at the site's last request.
		lastKnownUp = `max((SELECT alive_at FROM fleet_state), seen_at)`
		downtime    = `(` + now + ` - ` + lastKnownUp + `)`

		// The site also needs time to retry. Its backoff has grown to about the length of the downtime.
		backoff = `min(` + downtime + `, ` + maxBackoff + `)`

		oldStart    = `max(quiet_from, seen_at)`
		newStart    = oldStart + ` + ` + downtime + ` + ` + backoff
		latestStart = now + ` + ` + maxBackoff
	)

	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		return execAll(ctx, tx, []any{tx.Now().UnixMicro(), maxSiteBackoff.Microseconds()},
			`UPDATE fleet_logs SET quiet_from = min(`+newStart+`, `+latestStart+`) WHERE `+downtime+` > 0`,
			heartbeatSQL)
	})
}

const heartbeatSQL = `UPDATE fleet_state SET alive_at = ?1 WHERE EXISTS (SELECT 1 FROM fleet_logs)`

// recordHeartbeat records that headquarters is running, so that the next start can measure the
// downtime.
func (h *Headquarters) recordHeartbeat(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		return execAll(ctx, tx, []any{tx.Now().UnixMicro()}, heartbeatSQL)
	})
}

// silentSince returns when the site's silence began. That is the time of its last request, moved
// forward by any downtime of headquarters since then.
func (s *Site) silentSince(now time.Time) time.Time {
	adjustedStart := s.latestLog().silenceStart
	if adjustedStart.Before(s.LastSeen) {
		return s.LastSeen // Headquarters has not been down since that request.
	}

	// The start may be in the future: discountDowntime gives the site up to maxSiteBackoff to retry.
	latestPossibleStart := now.Add(maxSiteBackoff + clockTolerance)
	if adjustedStart.After(latestPossibleStart) {
		return s.LastSeen // The clock was wrong when the downtime was measured.
	}
	return adjustedStart
}

// recordRestore records that headquarters was restored, when a node shows that events of its site
// log are missing here. This catches a restored disk snapshot, whose unchanged file id hides it
// from detectRestore. An operator must then confirm the tokens again.
func (h *Headquarters) recordRestore(ctx context.Context, log *siteLog) error {
	// Many sites may reveal the same restore. Skip it if one was recorded since this log was last seen.
	const isAlreadyRecorded = `restored_at > (SELECT seen_at FROM fleet_logs WHERE number = ?)`

	return h.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `
			UPDATE fleet_state
			SET restored_at = ?, confirmed = 0
			WHERE NOT (`+isAlreadyRecorded+`)`,
			tx.Now().UnixMicro(), log.number)
		return err
	})
}

// clockTolerance is how far a stored time may lie in the future before it counts as wrong.
const clockTolerance = 10 * time.Second

// fixFutureTimestamps corrects the times that were stored while the clock was ahead. They would
// otherwise look recent until the clock reaches them.
func (h *Headquarters) fixFutureTimestamps(ctx context.Context) error {
	needsFix, err := hasTimestampsAfter(ctx, private.Reader(h.db), h.db.Now().Add(clockTolerance))
	if err != nil {
		return err
	}
	if !needsFix {
		return nil
	}

	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		now := tx.Now()
		if err := fixFutureLastSeen(ctx, tx, now); err != nil {
			return err
		}

		// A future began_at takes the corrected seen_at. The other future times become now (?1).
		return execAll(ctx, tx, []any{now.UnixMicro()},
			`UPDATE fleet_logs SET began_at = seen_at WHERE began_at > ?1`,
			`UPDATE fleet_logs SET waits_since = min(waits_since, ?1), renamed_at = min(renamed_at, ?1)`,
			`UPDATE fleet_tokens SET changed_at = ?1 WHERE changed_at > ?1`,
			`UPDATE fleet_old_tokens SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_rejections SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_state SET opened_at = min(opened_at, ?1), restored_at = min(restored_at, ?1)`)
	})
}

// hasTimestampsAfter reports whether the hub's first start, a restore, a site's request or a
// rejected login is dated after limit.
func hasTimestampsAfter(ctx context.Context, q store.Querier, limit time.Time) (found bool, err error) {
	err = q.QueryRowContext(ctx, `
		SELECT max(coalesce(opened_at, 0), restored_at) > ?1
			OR EXISTS (SELECT 1 FROM fleet_logs WHERE seen_at > ?1)
			OR EXISTS (SELECT 1 FROM fleet_old_tokens WHERE rejected_at > ?1)
			OR EXISTS (SELECT 1 FROM fleet_rejections WHERE rejected_at > ?1)
		FROM fleet_state`,
		limit.UnixMicro()).Scan(&found)
	return found, err
}

// fixFutureLastSeen corrects the site logs whose last request is dated in the future. The true time
// is unknown, so the request is backdated far enough for the site to show as silent.
func fixFutureLastSeen(ctx context.Context, tx *store.Tx, now time.Time) error {
	// The log must remain the site's latest, so it is never dated before the site's other logs.
	const justAfterOtherLogs = `(
		SELECT coalesce(max(seen_at) + 1, 0) FROM fleet_logs
		WHERE site = l.site AND seen_at <= :now)`

	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs AS l
		SET seen_at = max(:backdated, `+justAfterOtherLogs+`)
		WHERE seen_at > :now`,
		sql.Named("backdated", now.Add(-SilentAfter-time.Second).UnixMicro()),
		sql.Named("now", now.UnixMicro()))
	return err
}
