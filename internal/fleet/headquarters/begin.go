package headquarters

import (
	"context"

	"outlog/internal/fleet"
	"outlog/store"
)

// handleBegin creates a new site log, and records which events were lost before it.
func (h *Headquarters) handleBegin(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	// Losses are counted from the previous log's last status, which may still be buffered.
	h.flushStatuses(ctx)

	err = h.db.Update(ctx, func(tx *store.Tx) (err error) {
		resp, err = h.beginLog(ctx, tx, site, req)
		return err
	})
	return resp, err
}

// beginLog is the transaction of handleBegin. It is idempotent, because a request may arrive twice.
func (h *Headquarters) beginLog(
	ctx context.Context, tx *store.Tx, site string, req *fleet.Request,
) (fleet.Response, error) {
	existing, found, err := findLog(ctx, tx, site, req.LogName)
	if err != nil {
		return fleet.Response{}, err
	}
	if found {
		return existing.tailResponse(), nil
	}

	hasMoved, err := hasSiteMoved(ctx, tx, site)
	if err != nil {
		return fleet.Response{}, err
	}
	if hasMoved {
		return fleet.Response{Error: codeMoved}, nil
	}

	if err := deleteLeftoverLogs(ctx, tx, site, req.DirectoryID); err != nil {
		return fleet.Response{}, err
	}
	log, err := insertLog(ctx, tx, site, req)
	if err != nil {
		return fleet.Response{}, err
	}

	if err := log.recordLosses(ctx, tx, req); err != nil {
		return fleet.Response{}, err
	}
	err = h.saveStatus(ctx, tx, &log, req, nil /* refused */)
	return log.tailResponse(), err
}

// deleteLeftoverLogs deletes the empty site logs that crashes of a node have left behind. directoryID
// identifies the node's data directory. A log is kept if it was seen within SilentAfter, if it records
// a loss, or if its node's last status had event ids.
func deleteLeftoverLogs(ctx context.Context, tx *store.Tx, site, directoryID string) error {
	const (
		// The log records no pruned events (`missing_through`, `pruned`), no vanished events (`lost`) and
		// no gap. The column `pruned` is -1 if no count is stored.
		recordsNoLoss = `missing_through = 0 AND pruned <= 0 AND lost = 0 AND gap = ''`

		// The column `unsent` has the ids of the node's next event and of its head.
		hasNoReportedIDs = `unsent = ''`
	)

	_, err := tx.ExecContext(ctx, `
		DELETE FROM fleet_logs
		WHERE site = ? AND log_id = ? AND seen_at < ?
			AND `+isEmptyLogSQL+` AND `+recordsNoLoss+` AND `+hasNoReportedIDs,
		site, directoryID, tx.Now().Add(-SilentAfter).UnixMicro())
	return err
}

// insertLog stores and returns the empty site log that req begins.
func insertLog(ctx context.Context, tx *store.Tx, site string, req *fleet.Request) (siteLog, error) {
	// Remember the last event that this data directory has sent. If the node resends its local log,
	// everything up to that event should be a duplicate; see detectDivergence.
	awaitedDuplicateID, err := lastEventFromDirectory(ctx, tx, site, req.DirectoryID)
	if err != nil {
		return siteLog{}, err
	}

	firstSeq := int64(max(req.Seq, 1)) // Sequence numbers start at 1, even if req has no Seq.
	lastSeq := firstSeq - 1            // The log is empty.
	now := tx.Now().UnixMicro()
	_, err = tx.ExecContext(ctx, `
		INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, began_at, seen_at, before_event_id)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)`,
		site, req.LogName, req.DirectoryID, req.Host, firstSeq, lastSeq, now, now, awaitedDuplicateID)
	if err != nil {
		return siteLog{}, err
	}

	log, _, err := findLog(ctx, tx, site, req.LogName)
	return log, err
}

// lastEventFromDirectory returns the id of the last event in the newest non-empty site log that came
// from the given data directory, or "" if there is no such log.
func lastEventFromDirectory(ctx context.Context, tx *store.Tx, site, directoryID string) (eventID string, err error) {
	row := tx.QueryRowContext(ctx, `
		SELECT event_id FROM fleet_logs
		WHERE site = ? AND log_id = ? AND event_id <> ''
		ORDER BY number DESC
		LIMIT 1`,
		site, directoryID)
	_, err = store.Found(row, &eventID)
	return eventID, err
}
