package headquarters

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// Headers that an event from a site has at headquarters, in addition to outbox.OccurredAt.
const (
	// SiteHeader has the site's name.
	SiteHeader = "site"
	// PositionHeader has the event's position at the site.
	PositionHeader = "site_position"
	// LogHeader has the name of the site log, as `outlog sites show` lists it.
	LogHeader = "site_log"
	// IDHeader has the event's original id. It is set only if the event had to be renamed.
	IDHeader = "site_event_id"
)

// siteLog holds the columns of fleet_logs that are needed to handle a request.
type siteLog struct {
	number             int64  // It is the row's key. A later log has a higher number.
	site               string // The events are imported under this site name.
	name               string // The node has chosen it at random.
	directoryID        string // It identifies the node's data directory. A copy has the same id.
	hasMoved           bool   // The log was exported for another headquarters.
	unseenSinceRestore bool   // Headquarters was restored, and has not heard from this log since.

	// These fields are the cursor.
	firstSeq, lastSeq uint64 // In an empty log, lastSeq is firstSeq - 1.
	lastEventID       string // It is the id that the node gave the last event.
	lastPosition      int64  // It is that event's position in the node's local log.
	maxPosition       int64  // It exceeds lastPosition if that event was parked, and came late.

	importedEvents  int64 // It counts the events that were new to headquarters.
	importedRows    int64 // It counts the imported events that came from outbox rows.
	duplicateEvents int64 // It counts the events that headquarters already had.
	renamedEvents   int64 // It counts the events that got a new id, because theirs was taken.
	renamedAt       int64 // It is the time of the last rename, in Unix microseconds.

	// awaitedDuplicateID is the last event that the same directory sent before this log began. A
	// node that starts over should send only duplicates up to that event. The id is then cleared.
	awaitedDuplicateID string
	// hasDiverged is true if this log and an earlier one each have events that the other lacks.
	hasDiverged bool
	// successorNumber is the newest later log from the same directory, or 0 if there is none.
	successorNumber int64

	// These come from the node's last stored status. nodeStatus describes them.
	head           int64
	hadBacklog     bool
	unsentIDs      string
	vanishedEvents int64
	vanishedIDs    string
}

// findLog looks up a site log by its name and the requesting site. If an operator has split the log
// off into another site, the node still sends under the old site name. The column `via` has that
// name, so the query matches either column.
//
// The subquery finds the successor: the site's newest later log from the same data directory
// (`log_id`).
func findLog(ctx context.Context, q store.Querier, site, name string) (l siteLog, found bool, err error) {
	l.name = name
	row := q.QueryRowContext(ctx, `
		SELECT number, site, log_id, first_seq, last_seq, event_id, position, through AS max_position,
			taken AS imported_events, taken_rows AS imported_rows, known AS duplicates,
			before_event_id, parted AS has_diverged,
			coalesce((SELECT max(number) FROM fleet_logs n
				WHERE n.site = l.site AND n.log_id = l.log_id AND n.number > l.number), 0) AS successor,
			moved, head, unsent, lost, lost_ids, renamed, renamed_at,
			`+backlogEventsSQL+` > 0, `+unseenSinceRestoreSQL+`
		FROM fleet_logs l
		WHERE name = ?1 AND (site = ?2 OR via = ?2)`,
		name, site)

	found, err = store.Found(row,
		&l.number, &l.site, &l.directoryID, &l.firstSeq, &l.lastSeq, &l.lastEventID, &l.lastPosition, &l.maxPosition,
		&l.importedEvents, &l.importedRows, &l.duplicateEvents,
		&l.awaitedDuplicateID, &l.hasDiverged,
		&l.successorNumber,
		&l.hasMoved, &l.head, &l.unsentIDs, &l.vanishedEvents, &l.vanishedIDs, &l.renamedEvents, &l.renamedAt,
		&l.hadBacklog, &l.unseenSinceRestore)
	return l, found, err
}

// unknownLogResponse returns the response for a log that headquarters does not have. That is
// codeMoved if the site has moved, and otherwise fallback.
func unknownLogResponse(
	ctx context.Context, q store.Querier, site string, fallback fleet.Response,
) (fleet.Response, error) {
	var hasMoved bool
	row := q.QueryRowContext(ctx, `SELECT EXISTS (SELECT 1 FROM fleet_logs WHERE site = ? AND moved = 1)`, site)
	if err := row.Scan(&hasMoved); err != nil {
		return fallback, err
	}
	if hasMoved {
		return fleet.Response{Error: codeMoved}, nil
	}
	return fallback, nil
}

// tailResponse returns a response that says where the log ends.
func (l *siteLog) tailResponse() fleet.Response {
	if l.hasMoved {
		return fleet.Response{Error: codeMoved}
	}
	return fleet.Response{
		Exists:   true,
		FirstSeq: l.firstSeq,
		LastSeq:  l.lastSeq,
		EventID:  l.lastEventID,
		Position: l.lastPosition,
	}
}

// handleBegin creates a new log for a site, and records which events were lost before it.
func (h *Headquarters) handleBegin(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	// Losses are counted from the previous log's last status, which may still be buffered.
	h.flushStatuses(ctx)

	err = h.db.Update(ctx, func(tx *store.Tx) error {
		log, found, err := findLog(ctx, tx, site, req.LogName)
		if err != nil {
			return err
		}
		if found {
			resp = log.tailResponse() // The request is a duplicate.
			return nil
		}

		if resp, err = unknownLogResponse(ctx, tx, site, fleet.Response{}); err != nil {
			return err
		}
		if resp.Error != "" {
			return nil // The site has moved.
		}

		if err := deleteLeftoverLogs(ctx, tx, site, req.DirectoryID); err != nil {
			return err
		}
		if err := insertLog(ctx, tx, site, req); err != nil {
			return err
		}
		if log, _, err = findLog(ctx, tx, site, req.LogName); err != nil {
			return err
		}
		if err := log.recordLosses(ctx, tx, req); err != nil {
			return err
		}

		resp = log.tailResponse()
		return h.saveStatus(ctx, tx, &log, req, "", "")
	})
	return resp, err
}

// deleteLeftoverLogs deletes the empty site logs that crashes of a node have left behind.
// directoryID identifies the node's data directory. A log is kept if it was seen within
// SilentAfter, or if it records lost or unsent events.
func deleteLeftoverLogs(ctx context.Context, tx *store.Tx, site, directoryID string) error {
	const (
		isEmpty       = `last_seq < first_seq`
		recordsNoLoss = `missing_through = 0 AND pruned <= 0 AND lost = 0 AND gap = ''`
		hasNoBacklog  = `unsent = ''`
	)

	_, err := tx.ExecContext(ctx, `
		DELETE FROM fleet_logs
		WHERE site = ? AND log_id = ? AND seen_at < ?
			AND `+isEmpty+` AND `+recordsNoLoss+` AND `+hasNoBacklog,
		site, directoryID, tx.Now().Add(-SilentAfter).UnixMicro())
	return err
}

// insertLog adds an empty site log, whose last_seq is therefore first_seq - 1.
//
// The subquery finds the last event that the same data directory has sent in an earlier site log.
// That id becomes siteLog.awaitedDuplicateID (`before_event_id`), which detectDivergence uses.
func insertLog(ctx context.Context, tx *store.Tx, site string, req *fleet.Request) error {
	_, err := tx.ExecContext(ctx, `
		INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, began_at, seen_at, before_event_id)
		VALUES (?1, ?2, ?3, ?4, ?5, ?5 - 1, ?6, ?6, coalesce((
			SELECT event_id FROM fleet_logs
			WHERE site = ?1 AND log_id = ?3 AND event_id <> ''
			ORDER BY number DESC
			LIMIT 1), ''))`,
		site, req.LogName, req.DirectoryID, req.Host, int64(max(req.Seq, 1)), tx.Now().UnixMicro())
	return err
}

// importBatch imports a request's events if the site log ends where the node expects. One
// transaction stores the events and the cursor, and it is on disk when importBatch returns.
func (h *Headquarters) importBatch(
	ctx context.Context, site string, req *fleet.Request,
) (resp fleet.Response, err error) {
	err = h.db.Update(ctx, func(tx *store.Tx) error {
		log, found, err := findLog(ctx, tx, site, req.LogName)
		if err != nil {
			return err
		}

		switch {
		case !found:
			resp, err = unknownLogResponse(ctx, tx, site, fleet.Response{Error: fleet.CodeConflict})
		case log.hasMoved:
			resp = log.tailResponse()
		case log.lastSeq != req.Seq:
			resp = log.tailResponse()
			resp.Error = fleet.CodeConflict
		default:
			resp, err = h.importEvents(ctx, tx, site, &log, req)
		}
		return err
	})
	return resp, err
}

// importEvents imports a request's events up to the first one that is refused. It then saves
// the log's cursor and the node's status.
func (h *Headquarters) importEvents(
	ctx context.Context, tx *store.Tx, site string, log *siteLog, req *fleet.Request,
) (resp fleet.Response, err error) {
	// Record where the site log starts, and whether earlier events were pruned and lost.
	// handleBegin normally does this. But a node of an older version, which sends no Report, gives
	// its start position only with its first batch.
	isFirstBatch := log.lastEventID == "" && log.maxPosition == 0
	if isFirstBatch && req.Report == nil && req.PrevPosition > 0 {
		if err := log.recordStartAndPrunedLoss(ctx, tx, req, previousLog{}); err != nil {
			return resp, err
		}
	}

	importedBefore := log.importedEvents
	var refusedID, refusal string
	var storedEvents []fleet.Event
	var outboxRowsSoFar []int64 // It has the site log's total of outbox rows after each stored event.
	for i := range req.Events {
		event := &req.Events[i]
		refusal, err = h.importEvent(ctx, tx, log, event)
		if err != nil {
			return resp, fmt.Errorf("event %s at position %d of site %s: %w", event.ID, event.Position, site, err)
		}
		if refusal != "" {
			refusedID = event.ID
			break
		}
		storedEvents = req.Events[:i+1]
		outboxRowsSoFar = append(outboxRowsSoFar, log.importedRows)
	}

	if err := log.recordRecoveredEvents(ctx, tx, storedEvents, outboxRowsSoFar); err != nil {
		return resp, err
	}
	if log.importedEvents > importedBefore {
		if err := log.markSuccessorDiverged(ctx, tx); err != nil {
			return resp, err
		}
	}
	if err := log.saveCursor(ctx, tx, req.Host); err != nil {
		return resp, err
	}

	resp = log.tailResponse()
	resp.Stored = len(storedEvents)
	if refusal != "" {
		resp.Error, resp.Reason = fleet.CodeRefused, refusal
	}
	return resp, h.saveStatus(ctx, tx, log, req, refusedID, refusal)
}

// markSuccessorDiverged marks l's successor, if any, as diverged (`parted`). The successor is a
// later site log that a copy of l's node has begun. Call this when l has received new events,
// because the successor lacks them.
func (l *siteLog) markSuccessorDiverged(ctx context.Context, tx *store.Tx) error {
	if l.successorNumber <= 0 {
		return nil
	}

	_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET parted = 1 WHERE number = ? AND parted = 0`, l.successorNumber)
	return err
}

// saveCursor stores where the site log ends after an import, its counters, and the node's host. The
// columns are named differently from the fields; each line of columns matches a line of arguments.
func (l *siteLog) saveCursor(ctx context.Context, tx *store.Tx, host string) error {
	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET last_seq = ?, event_id = ?, position = ?, through = ?,
			taken = ?, taken_rows = ?, known = ?, before_event_id = ?, parted = ?,
			host = ?, renamed = ?, renamed_at = ?
		WHERE number = ?`,
		int64(l.lastSeq), l.lastEventID, l.lastPosition, l.maxPosition,
		l.importedEvents, l.importedRows, l.duplicateEvents, l.awaitedDuplicateID, l.hasDiverged,
		host, l.renamedEvents, l.renamedAt,
		l.number)
	return err
}

// importEvent imports an event unless it is a duplicate, and advances the log's cursor in
// memory. If the event is invalid, refusal says why, and the cursor does not move.
func (h *Headquarters) importEvent(
	ctx context.Context, tx *store.Tx, log *siteLog, event *fleet.Event,
) (refusal string, err error) {
	id, err := ulid.ParseStrict(event.ID)
	if err != nil {
		return "its id is not a ULID", nil
	}

	isNew, refusal, err := h.appendUnlessDuplicate(ctx, tx, log, event, id)
	if err != nil {
		return refusal, err
	}
	if refusal != "" {
		return refusal, nil
	}

	log.detectDivergence(event.ID, isNew)
	log.advanceCursor(event, isNew)
	return "", nil
}

// detectDivergence marks the site log as diverged if a new event arrives before the event
// awaitedDuplicateID.
//
// That event is the last one that the same data directory sent before this site log began. A node
// that resends the same history sends only duplicates up to there, so a new event shows that the
// two histories differ.
func (l *siteLog) detectDivergence(eventID string, isNew bool) {
	expectsDuplicate := l.awaitedDuplicateID != ""
	if isNew && expectsDuplicate {
		l.hasDiverged = true
	}
	if eventID == l.awaitedDuplicateID {
		l.awaitedDuplicateID = ""
	}
}

// advanceCursor counts an event as new or as a duplicate, and moves the cursor past it in memory.
func (l *siteLog) advanceCursor(event *fleet.Event, isNew bool) {
	if isNew {
		l.importedEvents++
		if isFromOutboxRow(event) {
			l.importedRows++
		}
	} else {
		l.duplicateEvents++
	}

	l.lastSeq++
	l.lastEventID = event.ID
	l.lastPosition = event.Position
	l.maxPosition = max(l.maxPosition, event.Position)
}

// toReceived converts a site's event to the form in which headquarters stores it. The caller
// sets the id.
func (h *Headquarters) toReceived(log *siteLog, event *fleet.Event) outbox.Received {
	received := outbox.Received{
		CreatedAt: time.UnixMicro(event.CreatedAt),
		Origin: map[string]string{
			SiteHeader:     log.site,
			PositionHeader: strconv.FormatInt(event.Position, 10),
			LogHeader:      log.name,
		},
	}
	received.Event = outbox.Event{
		AggregateType: event.AggregateType,
		AggregateID:   event.AggregateID,
		Type:          event.Type,
		SchemaVersion: event.SchemaVersion,
		ContentType:   event.ContentType,
		Payload:       event.Payload,
	}
	if !h.opts.KeepIDs {
		received.AggregateID = log.site + "/" + event.AggregateID
	}

	if err := json.Unmarshal([]byte(event.Headers), &received.Headers); err != nil {
		received.Headers = nil // The headers are unreadable at the site too.
	}

	// The site has already delayed the event, by its own clock.
	delete(received.Headers, outbox.NotBefore)
	delete(received.Headers, private.SupersedesHeader)
	return received
}
