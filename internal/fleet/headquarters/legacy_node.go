package headquarters

import (
	"context"
	"slices"
	"strings"

	"outlog/internal/fleet"
	"outlog/store"
)

// This file supports legacy nodes, which run an older version of outlog. A legacy node reports only
// three ids of its backlog: the first, the last, and that of a refused event. It begins no new site
// log after a restore. The oldest versions send no Report at all.

func isLegacyNode(req *fleet.Request) bool { return req.Report == nil || req.Report.Backlog == nil }

// isLegacyNodeSQL is true for a row of fleet_logs whose last status came from a legacy node.
const isLegacyNodeSQL = `backlog < 0`

// recordLegacyStart records where a site log starts, for the oldest versions of the node. Those
// send the start position with their first batch, instead of with VerbBegin.
func (l *siteLog) recordLegacyStart(ctx context.Context, tx *store.Tx, req *fleet.Request) error {
	isOldestVersion := req.Report == nil
	isFirstBatch := l.lastEventID == ""
	isStartRecorded := l.maxPosition != 0
	startsAfterFirstPosition := req.PrevPosition > 0

	if isOldestVersion && isFirstBatch && !isStartRecorded && startsAfterFirstPosition {
		// These versions do not name their previous log.
		return l.recordStartAndPrunedLoss(ctx, tx, req, previousLog{})
	}
	return nil
}

// detectLegacyRestore records in s the unsent events that have vanished because a legacy node was
// restored. The only sign of such a restore is that the node reports a lower head than before.
func (s *nodeStatus) detectLegacyRestore(ctx context.Context, q store.Querier, log *siteLog) error {
	// If the head drops from 100 to 70 and headquarters has received up to 80, 20 events have vanished.
	oldHead, newHead, receivedThrough := log.head, s.head, log.maxPosition
	newlyVanished := oldHead - max(newHead, receivedThrough)
	hadReportedUnsentEvents := log.nextAndHeadIDs != ""
	if newlyVanished <= 0 || !hadReportedUnsentEvents {
		return nil
	}

	vanishedInEarlierRestores, err := countStillVanished(ctx, q, log.site, log.vanishedEvents, log.vanishedIDs)
	if err != nil {
		return err
	}
	s.vanishedEvents = vanishedInEarlierRestores + newlyVanished
	s.vanishedIDs = log.nextAndHeadIDs
	return nil
}

// countStillVanished returns how many of the events that a legacy node lost in a restore are still
// missing: none if the first and the last have arrived since, and otherwise all. The other ids are not
// known.
func countStillVanished(
	ctx context.Context, q store.Querier, site string, vanishedEvents int64, firstAndLastID string,
) (int64, error) {
	if vanishedEvents <= 0 {
		return 0, nil
	}

	ids := strings.Fields(firstAndLastID)
	arrivedCount, err := countImported(ctx, q, site, ids)
	if err != nil {
		return 0, err
	}
	bothEndsArrived := len(ids) > 0 && arrivedCount == int64(len(ids))
	if bothEndsArrived {
		return 0, nil
	}
	return vanishedEvents, nil
}

// hasLegacyBacklogArrived reports whether a legacy node's whole backlog has arrived in other site
// logs. missingCount is how many of the ids that it reported have not arrived.
func (s *Site) hasLegacyBacklogArrived(log *LogSummary, missingCount int64) bool {
	if missingCount > 0 {
		return false
	}
	if reportedBothEnds := log.nextAndHeadIDs != ""; reportedBothEnds {
		return true // The first and the last event have arrived, and so have those in between.
	}

	// The oldest versions report no ids. Check whether a site log from the same data directory has
	// reached the backlog's last position.
	return slices.ContainsFunc(s.Logs, func(other LogSummary) bool {
		return other.DirectoryID == log.DirectoryID && other.Position >= log.head
	})
}
