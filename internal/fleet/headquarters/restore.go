package headquarters

import (
	"context"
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
// the start of each site log's silence (`quiet_from`) forward by the downtime.
//
// A site may still be in its retry backoff when headquarters is back, so the start moves forward by
// that wait too. The wait is estimated to equal the downtime, up to maxSiteBackoff. The new start
// can therefore be up to maxSiteBackoff in the future.
//
// The downtime is measured from headquarters' last heartbeat (`alive_at`) or the site log's last
// request (`seen_at`), whichever is later.
func (h *Headquarters) discountDowntime(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		const (
			now          = `?1`
			maxBackoff   = `?2`
			downtime     = `(` + now + ` - max(seen_at, (SELECT alive_at FROM fleet_state)))`
			backoff      = `min(` + maxBackoff + `, ` + downtime + `)`
			silenceStart = `max(quiet_from, seen_at)`
			latestStart  = now + ` + ` + maxBackoff
		)
		return execAll(ctx, tx, []any{tx.Now().UnixMicro(), maxSiteBackoff.Microseconds()},
			`UPDATE fleet_logs
				SET quiet_from = min(`+latestStart+`, `+silenceStart+` + `+downtime+` + `+backoff+`)
				WHERE `+downtime+` > 0`,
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

// silentSince returns when the site's silence began, not counting headquarters' own downtime.
// The site must have a log.
func (s *Site) silentSince(now time.Time) time.Time {
	// discountDowntime moves silenceStart at most maxSiteBackoff into the future, so a later value
	// comes from a wrong clock. A value before the site's last request is out of date.
	start := s.Logs[len(s.Logs)-1].silenceStart
	clockWasWrong := start.After(now.Add(maxSiteBackoff + clockTolerance))
	if start.Before(s.LastSeen) || clockWasWrong {
		return s.LastSeen
	}
	return start
}

// recordRestore records that headquarters was restored from a backup, so an operator must confirm
// the tokens again. If `restored_at` is later than the site log's last request (`seen_at`), the
// restore is already known, and nothing changes.
//
// Call recordRestore when a request shows that acknowledged events are missing here. detectRestore
// misses a restored disk snapshot, because the file id stays the same.
func (h *Headquarters) recordRestore(ctx context.Context, log *siteLog) error {
	return h.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `
			UPDATE fleet_state
			SET restored_at = ?, confirmed = 0
			WHERE restored_at <= (SELECT seen_at FROM fleet_logs WHERE number = ?)`,
			tx.Now().UnixMicro(), log.number)
		return err
	})
}

// clockTolerance is how far a stored time may lie in the future before it counts as wrong.
const clockTolerance = 10 * time.Second

// fixFutureTimestamps corrects stored times that lie in the future, which would otherwise look
// recent until the clock reaches them. Most are set to now.
//
// A future `seen_at` means that the time of a site log's last request is unknown. The column is set
// to the later of two times: one just old enough to show the site as silent, and one just after the
// site's latest valid `seen_at`. The second keeps the log sorted after the site's other logs.
func (h *Headquarters) fixFutureTimestamps(ctx context.Context) error {
	var hasFutureTimes bool
	err := private.Reader(h.db).QueryRowContext(ctx, `
		SELECT max(coalesce(opened_at, 0), restored_at) > ?1
			OR EXISTS (SELECT 1 FROM fleet_logs WHERE seen_at > ?1)
			OR EXISTS (SELECT 1 FROM fleet_old_tokens WHERE rejected_at > ?1)
			OR EXISTS (SELECT 1 FROM fleet_rejections WHERE rejected_at > ?1)
		FROM fleet_state`,
		h.db.Now().Add(clockTolerance).UnixMicro()).Scan(&hasFutureTimes)
	if err != nil {
		return err
	}
	if !hasFutureTimes {
		return nil
	}

	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		now := tx.Now()
		silentSince := now.Add(-SilentAfter - time.Second)
		const afterOtherLogs = `
			(SELECT coalesce(max(seen_at) + 1, 0) FROM fleet_logs WHERE site = l.site AND seen_at <= ?1)`

		// In each statement, ?1 is now and ?2 is silentSince.
		return execAll(ctx, tx, []any{now.UnixMicro(), silentSince.UnixMicro()},
			`UPDATE fleet_logs AS l SET seen_at = max(?2, `+afterOtherLogs+`) WHERE seen_at > ?1`,
			`UPDATE fleet_logs
				SET began_at = iif(began_at > ?1, seen_at, began_at),
					waits_since = min(waits_since, ?1),
					renamed_at = min(renamed_at, ?1)`,
			`UPDATE fleet_tokens SET changed_at = ?1 WHERE changed_at > ?1`,
			`UPDATE fleet_old_tokens SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_rejections SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_state SET opened_at = min(opened_at, ?1), restored_at = min(restored_at, ?1)`)
	})
}
