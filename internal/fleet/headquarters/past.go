package headquarters

import (
	"context"
	"fmt"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/private"
	"outlog/store"
)

// This file notices when headquarters' own past cannot be trusted: its database is a backup, it
// was down, or its clock was wrong.

// NoteStart records a restore if the database is a backup that has not been used yet, or is
// another file than at the last start. It also records the downtime. Call it before Run and StartHub.
func (h *Headquarters) NoteStart(ctx context.Context, isBackup bool) error {
	var last string
	file := platform.FileID(h.db.Path())
	err := private.Reader(h.db).QueryRowContext(ctx, `SELECT file FROM fleet_state`).Scan(&last)
	if err != nil {
		return fmt.Errorf("check whether headquarters was restored: %w", err)
	}
	if isBackup || file != last {
		err = h.db.Update(ctx, func(tx *store.Tx) error {
			_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET file = ?1, restored_at = iif(?2, ?3, restored_at), confirmed = confirmed AND NOT ?2`,
				file, isBackup || (last != "" && file != ""), tx.Now().UnixMicro())
			return err
		})
	}
	if err != nil {
		return fmt.Errorf("check whether headquarters was restored: %w", err)
	}
	if err := h.excuseDowntime(ctx); err != nil { // the node itself reports a log that cannot be written
		h.opts.Logger.Debug("could not record the downtime", "error", err)
	}
	return nil
}

// longestRetry is the longest delay between a site's tries while headquarters is down.
const longestRetry = 2 * time.Minute

// excuseDowntime takes the time since headquarters last ran out of each log's silence. It adds the
// time that a site may need for its next try, which grows with the downtime.
func (h *Headquarters) excuseDowntime(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		const down = `(?1 - max(seen_at, (SELECT alive_at FROM fleet_state)))`
		return execAll(ctx, tx, []any{tx.Now().UnixMicro(), longestRetry.Microseconds()},
			`UPDATE fleet_logs SET quiet_from = min(?1 + ?2, max(quiet_from, seen_at) + `+down+` + min(?2, `+down+`)) WHERE `+down+` > 0`, alive)
	})
}

const alive = `UPDATE fleet_state SET alive_at = ?1 WHERE EXISTS (SELECT 1 FROM fleet_logs)`

// noteAlive records that headquarters is running.
func (h *Headquarters) noteAlive(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error { return execAll(ctx, tx, []any{tx.Now().UnixMicro()}, alive) })
}

// quietSince returns from when the silence of a site that has a log counts.
func (s *Site) quietSince(now time.Time) time.Time {
	from := s.Logs[len(s.Logs)-1].quietFrom
	if from.Before(s.LastSeen) || from.After(now.Add(longestRetry+clockSlack)) { // the clock was wrong
		return s.LastSeen
	}
	return from
}

// noteBehind records a restore, because the node of l has sent events that headquarters once
// confirmed and no longer has. That finds a snapshot of the disk, which is still the same file.
func (h *Headquarters) noteBehind(ctx context.Context, l *siteLog) error {
	return h.db.Update(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, `UPDATE fleet_state SET restored_at = ?, confirmed = 0
			WHERE restored_at <= (SELECT seen_at FROM fleet_logs WHERE number = ?)`, tx.Now().UnixMicro(), l.number)
		return err
	})
}

// clockSlack is how far a stored time may lie ahead before it counts as wrong.
const clockSlack = 10 * time.Second

// forgetFuture moves times that lie ahead of the clock into the past, since they would otherwise
// stay recent until the clock reaches them. It is not known when such a site was really seen, so
// it is silent until its next request. Its log stays the latest of the site.
func (h *Headquarters) forgetFuture(ctx context.Context) error {
	var ahead bool
	err := private.Reader(h.db).QueryRowContext(ctx, `SELECT max(coalesce(opened_at, 0), restored_at) > ?1 OR EXISTS (SELECT 1 FROM fleet_logs WHERE seen_at > ?1)
		OR EXISTS (SELECT 1 FROM fleet_old_tokens WHERE rejected_at > ?1) OR EXISTS (SELECT 1 FROM fleet_rejections WHERE rejected_at > ?1) FROM fleet_state`,
		h.db.Now().Add(clockSlack).UnixMicro()).Scan(&ahead)
	if err != nil {
		return err
	}
	if !ahead {
		return nil
	}
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		return execAll(ctx, tx, []any{tx.Now().UnixMicro(), tx.Now().Add(-SilentAfter - time.Second).UnixMicro()},
			`UPDATE fleet_logs AS l SET seen_at = max(?2, (SELECT coalesce(max(seen_at) + 1, 0) FROM fleet_logs WHERE site = l.site AND seen_at <= ?1)) WHERE seen_at > ?1`,
			`UPDATE fleet_logs SET began_at = iif(began_at > ?1, seen_at, began_at), waits_since = min(waits_since, ?1), renamed_at = min(renamed_at, ?1)`,
			`UPDATE fleet_tokens SET changed_at = ?1 WHERE changed_at > ?1`,
			`UPDATE fleet_old_tokens SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_rejections SET rejected_at = ?1 WHERE rejected_at > ?1`,
			`UPDATE fleet_state SET opened_at = min(opened_at, ?1), restored_at = min(restored_at, ?1)`)
	})
}
