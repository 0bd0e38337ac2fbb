package headquarters

import (
	"context"
	"database/sql"
	"time"

	"outlog/store"
)

// maxSiteBackoff is the longest delay between a site's retries while headquarters is down.
const maxSiteBackoff = 2 * time.Minute

// discountDowntime moves the start of each site log's silence forward by headquarters' own downtime,
// so that the downtime causes no alarms about silent sites. It also records a heartbeat.
func (h *Headquarters) discountDowntime(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		silences, err := readSilences(ctx, tx)
		if err != nil {
			return err
		}

		now := tx.Now()
		for _, s := range silences {
			if !now.After(s.headquartersLastUpAt) {
				continue // The clock has been set back, so the downtime is unknown.
			}
			newStart := s.startWithoutDowntime(now).UnixMicro()
			if err := updateLog(ctx, tx, s.logNumber, columnList{{"quiet_from", newStart}}); err != nil {
				return err
			}
		}

		_, err = tx.ExecContext(ctx, heartbeatSQL, now.UnixMicro())
		return err
	})
}

// silence describes the time since a site log's last request.
type silence struct {
	logNumber int64
	// start is the time of that request, unless an earlier downtime has moved it forward.
	start time.Time
	// headquartersLastUpAt is the time of that request or of the last heartbeat, whichever is later.
	headquartersLastUpAt time.Time
}

// readSilences returns the silence of every site log.
func readSilences(ctx context.Context, q store.Querier) ([]silence, error) {
	scan := func(rows *sql.Rows, s *silence) error {
		var start, lastUpAt int64
		err := rows.Scan(&s.logNumber, &start, &lastUpAt)
		s.start = fromMicros(start)
		s.headquartersLastUpAt = fromMicros(lastUpAt)
		return err
	}

	// fleet_state has one row, whose alive_at is the last heartbeat. quiet_from is 0 unless
	// discountDowntime has set it since the log's last request.
	return store.All(ctx, q, scan, `
		SELECT number, max(seen_at, quiet_from) AS start, max(seen_at, alive_at) AS last_up_at
		FROM fleet_logs, fleet_state`)
}

// startWithoutDowntime returns the new start of the silence, for a headquarters that starts now.
//
// Suppose a site last sent at 09:50, and headquarters was down from 10:00 to 10:30. The site gets
// those 30 minutes, and 2 more for its next retry. It then counts as silent since 10:22.
func (s silence) startWithoutDowntime(now time.Time) time.Time {
	downtime := now.Sub(s.headquartersLastUpAt)
	retryDelay := min(downtime, maxSiteBackoff) // A site's backoff grows to about the length of the downtime.
	start := s.start.Add(downtime).Add(retryDelay)

	// Each restart adds a retryDelay, so cap the result. Every running site retries within
	// maxSiteBackoff from now.
	if latestRetry := now.Add(maxSiteBackoff); start.After(latestRetry) {
		return latestRetry
	}
	return start
}

// heartbeatSQL stores when headquarters was last running. It writes nothing while there is no site
// log, and so no silence to adjust.
const heartbeatSQL = `UPDATE fleet_state SET alive_at = ?1 WHERE EXISTS (SELECT 1 FROM fleet_logs)`

// recordHeartbeat records that headquarters is running, so that the next start can measure the
// downtime.
func (h *Headquarters) recordHeartbeat(ctx context.Context) error {
	return h.db.UpdateLazy(ctx, func(tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, heartbeatSQL, tx.Now().UnixMicro())
		return err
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
