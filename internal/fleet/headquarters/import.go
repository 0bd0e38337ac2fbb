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
	number             int64
	site, name, logID  string
	hasMoved           bool // The log was exported for another headquarters.
	unseenSinceRestore bool

	// These fields are the cursor. lastPosition is below maxPosition after a parked event.
	firstSeq, lastSeq         uint64
	lastEventID               string
	lastPosition, maxPosition int64

	importedEvents  int64
	importedRows    int64 // It counts the imported events that came from outbox rows.
	duplicateEvents int64
	renamedEvents   int64
	renamedAt       int64

	// previousLastEventID is the last event of the directory's previous log. It is cleared when
	// that event arrives in this log too. If a new event arrives first, the two logs have diverged.
	previousLastEventID string
	hasDiverged         bool
	// successorNumber is the newest later log from the same directory, or 0 if there is none.
	successorNumber int64

	// These come from the node's last status; see nodeStatus.
	head       int64
	hadBacklog bool
	unsentIDs  string
	lostEvents int64
	lostIDs    string
}

// findLog looks up a site log by its name and the requesting site. It also finds a log that an
// operator has split off into another site: its node still sends under the old site name, which is
// in the column `via`.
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
		&l.number, &l.site, &l.logID, &l.firstSeq, &l.lastSeq, &l.lastEventID, &l.lastPosition, &l.maxPosition,
		&l.importedEvents, &l.importedRows, &l.duplicateEvents,
		&l.previousLastEventID, &l.hasDiverged,
		&l.successorNumber,
		&l.hasMoved, &l.head, &l.unsentIDs, &l.lostEvents, &l.lostIDs, &l.renamedEvents, &l.renamedAt,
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

		if err := deleteLeftoverLogs(ctx, tx, site, req.LogID); err != nil {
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

// deleteLeftoverLogs deletes the old, empty site logs that crashes of a node have left behind.
// logID identifies the node's data directory.
func deleteLeftoverLogs(ctx context.Context, tx *store.Tx, site, logID string) error {
	const (
		isEmpty       = `last_seq < first_seq`
		recordsNoLoss = `missing_through = 0 AND pruned <= 0 AND lost = 0 AND gap = ''`
		hasNoBacklog  = `unsent = ''`
	)

	_, err := tx.ExecContext(ctx, `
		DELETE FROM fleet_logs
		WHERE site = ? AND log_id = ? AND seen_at < ?
			AND `+isEmpty+` AND `+recordsNoLoss+` AND `+hasNoBacklog,
		site, logID, tx.Now().Add(-SilentAfter).UnixMicro())
	return err
}

// insertLog adds an empty site log, whose last_seq is therefore first_seq - 1.
//
// The column before_event_id gets the last event received from the same data directory (log_id).
// Imports use that id to detect that the new site log has diverged from the previous one.
func insertLog(ctx context.Context, tx *store.Tx, site string, req *fleet.Request) error {
	_, err := tx.ExecContext(ctx, `
		INSERT INTO fleet_logs (site, name, log_id, host, first_seq, last_seq, began_at, seen_at, before_event_id)
		VALUES (?1, ?2, ?3, ?4, ?5, ?5 - 1, ?6, ?6, coalesce((
			SELECT event_id FROM fleet_logs
			WHERE site = ?1 AND log_id = ?3 AND event_id <> ''
			ORDER BY number DESC
			LIMIT 1), ''))`,
		site, req.LogName, req.LogID, req.Host, int64(max(req.Seq, 1)), tx.Now().UnixMicro())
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
	// A node of an older version says where its log starts only with its first events.
	isFirstBatch := log.lastEventID == "" && log.maxPosition == 0
	if isFirstBatch && req.Report == nil && req.PrevPosition > 0 {
		if err := log.recordPrunedEvents(ctx, tx, req, previousLog{}); err != nil {
			return resp, err
		}
	}

	importedBefore := log.importedEvents
	var refusedID, refusal string
	var rowCounts []int64 // It has the value of log.importedRows after each stored event.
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
		rowCounts = append(rowCounts, log.importedRows)
	}

	// These events may be ones that an earlier log of the site never sent, and that count as lost.
	if err := log.recordRecoveredEvents(ctx, tx, req.Events, rowCounts); err != nil {
		return resp, err
	}

	// A copy of this node may have begun a later site log, the successor. The successor lacks the
	// events that were just imported, so mark it as diverged (the column `parted`).
	if log.importedEvents > importedBefore && log.successorNumber > 0 {
		_, err := tx.ExecContext(ctx, `UPDATE fleet_logs SET parted = 1 WHERE number = ? AND parted = 0`,
			log.successorNumber)
		if err != nil {
			return resp, err
		}
	}
	if err := log.saveCursor(ctx, tx, req.Host); err != nil {
		return resp, err
	}

	resp = log.tailResponse()
	resp.Stored = len(rowCounts)
	if refusal != "" {
		resp.Error, resp.Reason = fleet.CodeRefused, refusal
	}
	return resp, h.saveStatus(ctx, tx, log, req, refusedID, refusal)
}

// saveCursor stores where the site log ends after an import, its counters, and the node's host.
// The columns have older names than the fields; each line of columns matches a line of arguments.
func (l *siteLog) saveCursor(ctx context.Context, tx *store.Tx, host string) error {
	_, err := tx.ExecContext(ctx, `
		UPDATE fleet_logs
		SET last_seq = ?, event_id = ?, position = ?, through = ?,
			taken = ?, taken_rows = ?, known = ?, before_event_id = ?, parted = ?,
			host = ?, renamed = ?, renamed_at = ?
		WHERE number = ?`,
		int64(l.lastSeq), l.lastEventID, l.lastPosition, l.maxPosition,
		l.importedEvents, l.importedRows, l.duplicateEvents, l.previousLastEventID, l.hasDiverged,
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

	if isNew {
		log.importedEvents++
		if isFromOutboxRow(event) {
			log.importedRows++
		}

		// A node that resends its log should send only duplicates until it reaches the last event
		// of its previous site log. A new event before that shows that the two logs differ.
		if log.previousLastEventID != "" {
			log.hasDiverged = true
		}
	} else {
		log.duplicateEvents++
	}
	if event.ID == log.previousLastEventID {
		log.previousLastEventID = ""
	}

	log.lastSeq++
	log.lastEventID = event.ID
	log.lastPosition = event.Position
	log.maxPosition = max(log.maxPosition, event.Position)
	return "", nil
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
