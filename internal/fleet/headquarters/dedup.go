package headquarters

import (
	"context"
	"crypto/sha256"
	"database/sql"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// volatileHeaders may differ when the same event is appended a second time. That happens when a
// site has lost its data directory and imports its rows again. The list is part of a stored hash, and so
// is the set of headers that toReceived removes.
var volatileHeaders = []string{
	outbox.OccurredAt,
	outbox.NotBefore,
	"source_event_id",
	"source_row",
	"traceparent",
	"tracestate",
}

// contentHash hashes an event without its id, position, time and volatileHeaders. The dedup table
// (fleet_known) stores the hash, so its definition must not change.
func contentHash(e *fleet.Event, headers map[string]string) int64 {
	hash := sha256.New()
	fmt.Fprintf(hash, "%q %q %q %d %q", e.AggregateType, e.AggregateID, e.Type, e.SchemaVersion, e.ContentType)
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		if !slices.Contains(volatileHeaders, name) {
			fmt.Fprintf(hash, " %q %q", name, headers[name])
		}
	}
	hash.Write([]byte{'\n'})
	hash.Write(e.Payload)

	// Set the lowest bit, because the dedup table reserves 0 for "no hash".
	return int64(binary.BigEndian.Uint64(hash.Sum(nil)) | 1)
}

// legacyContentHash returns the hash that releases before 0.7 have stored for an event. Unlike today's
// hash, it covers the header outlog_supersedes, which toReceived removes.
func legacyContentHash(e *fleet.Event) int64 {
	var headers map[string]string
	if err := json.Unmarshal([]byte(e.Headers), &headers); err != nil {
		headers = nil
	}
	return contentHash(e, headers)
}

// appendResult is the result of an attempt to append an event under a given id.
type appendResult int

const (
	appendedAsNew   appendResult = iota
	alreadyImported              // Headquarters has the same event under this id.
	idCollision                  // Headquarters has a different event under this id.
)

// appendUnlessDuplicate appends an event to headquarters' event log, unless the event was imported
// before. If the event is invalid, the error is a *refusedEvent.
//
// An event whose id belongs to a different event is renamed: it gets a new id. That id is
// deterministic, so the event is still recognized as a duplicate when it is sent again.
func (h *Headquarters) appendUnlessDuplicate(
	ctx context.Context, tx *store.Tx, log *siteLog, event *fleet.Event,
) (isNew bool, err error) {
	id, err := ulid.ParseStrict(event.ID)
	if err != nil {
		return false, &refusedEvent{id: event.ID, reason: "its id is not a ULID"}
	}
	received := h.toReceived(log, event)

	for {
		result, err := h.appendUnderID(ctx, tx, log, event, received, id)
		if err != nil {
			return false, err
		}
		if result != idCollision {
			return result == appendedAsNew, nil
		}

		// Try again under a new id, and keep the original id in a header.
		received.Origin[IDHeader] = event.ID
		id = renamedID(log.site, id)
	}
}

// appendUnderID tries to append a site's event under the given id. received is the same event in
// the form that the event log stores.
func (h *Headquarters) appendUnderID(
	ctx context.Context, tx *store.Tx, log *siteLog, event *fleet.Event, received outbox.Received, id ulid.ULID,
) (appendResult, error) {
	// Add the id to the dedup table.
	hash := contentHash(event, received.Headers)
	inserted, err := store.Affected(tx.ExecContext(ctx, insertKnownIDSQL, id[:], log.number, hash, event.CreatedAt))
	if err != nil {
		return 0, err
	}
	if inserted == 0 {
		isDuplicate, err := log.isDuplicate(ctx, tx, event, id, hash)
		if err != nil {
			return 0, err
		}
		if isDuplicate {
			return alreadyImported, nil
		}
		return idCollision, nil
	}

	// Append the event. The event log checks the id too, because not all its events come from sites.
	received.ID = id.String()
	receipt, err := h.eventLog.Receive(ctx, tx, received)
	if errors.Is(err, outbox.ErrInvalidEvent) || errors.Is(err, outbox.ErrUnknownVersion) {
		// Remove the id again, or a retry of the refused event would count as a duplicate.
		if _, err := tx.ExecContext(ctx, `DELETE FROM fleet_known WHERE event_id = ?`, id[:]); err != nil {
			return 0, err
		}
		return 0, &refusedEvent{id: event.ID, reason: err.Error()}
	}
	if err != nil {
		return 0, err
	}
	if receipt.Differs {
		// The event log has a different event under this id, so the caller will try a new id. Leave this
		// id in the dedup table: its row has this event's hash, so a resend is recognized as a duplicate.
		return idCollision, nil
	}

	// The caller sets IDHeader when it renames the event.
	if _, isRenamed := received.Origin[IDHeader]; isRenamed {
		log.renamedEvents++
		log.renamedAt = tx.Now().UnixMicro()
	}
	if receipt.Known {
		return alreadyImported, nil
	}
	return appendedAsNew, nil
}

// insertKnownIDSQL adds an event id to the dedup table, unless it is there already.
const insertKnownIDSQL = `
	INSERT INTO fleet_known (event_id, log, content, appended_at)
	VALUES (?, ?, ?, ?)
	ON CONFLICT DO NOTHING`

// isDuplicate reports whether event is the same event that the dedup table has under id. hash is
// the event's contentHash.
func (l *siteLog) isDuplicate(
	ctx context.Context, tx *store.Tx, event *fleet.Event, id ulid.ULID, hash int64,
) (bool, error) {
	var knownHash, knownCreatedAt int64
	var knownSite, knownDirectoryID string
	err := tx.QueryRowContext(ctx, `
		SELECT k.content, k.appended_at, coalesce(origin.site, ''), coalesce(origin.log_id, '')
		FROM fleet_known k
		LEFT JOIN fleet_logs origin ON origin.number = k.log
		WHERE k.event_id = ?`,
		id[:]).Scan(&knownHash, &knownCreatedAt, &knownSite, &knownDirectoryID)
	if err != nil {
		return false, err
	}

	isSameSite := knownSite == l.site
	if knownHash == 0 { // An older headquarters has stored this id without a hash.
		isSameDirectory := knownDirectoryID == l.directoryID
		return matchesStoredEvent(ctx, tx, event, id, isSameSite || isSameDirectory)
	}

	// Two sites can produce the same id and content independently. If the time matches to the
	// microsecond too, one site's data directory is a copy of the other's.
	isFromCopiedSite := knownCreatedAt == event.CreatedAt
	isSameContent := knownHash == hash || knownHash == legacyContentHash(event)
	return isSameContent && (isSameSite || isFromCopiedSite), nil
}

// matchesStoredEvent reports whether a site's event duplicates the event with this id in
// headquarters' event log. Use it if the dedup table has no content hash for the id. isSameOrigin is
// true if both events come from the same site or data directory.
func matchesStoredEvent(
	ctx context.Context, tx *store.Tx, event *fleet.Event, id ulid.ULID, isSameOrigin bool,
) (bool, error) {
	const (
		// The stored aggregate id is "SITE/ID", or only "ID" if Options.KeepIDs was set.
		withSitePrefix = `(headers ->> '$.site') || '/' || :aggregate_id`
		payloadOrEmpty = `coalesce(:payload, x'')` // A nil payload is bound as NULL.

		isSameContentSQL = `
			aggregate_type = :aggregate_type
			AND aggregate_id IN (:aggregate_id, ` + withSitePrefix + `)
			AND type = :type
			AND CAST(payload AS BLOB) = ` + payloadOrEmpty
		isSameTimeSQL = `headers ->> '$.occurred_at' IS :created_at`
	)

	var isSameContent, isSameTime bool
	row := tx.QueryRowContext(ctx, `SELECT `+isSameContentSQL+`, `+isSameTimeSQL+` FROM outbox WHERE event_id = :id`,
		sql.Named("aggregate_type", event.AggregateType),
		sql.Named("aggregate_id", event.AggregateID),
		sql.Named("type", event.Type),
		sql.Named("payload", event.Payload),
		sql.Named("created_at", fromMicros(event.CreatedAt).Format(time.RFC3339Nano)),
		sql.Named("id", id.String()))
	found, err := store.Found(row, &isSameContent, &isSameTime)
	if err != nil {
		return false, err
	}
	if !found {
		return isSameOrigin, nil // The event was pruned, so only its origin can be compared.
	}

	// Two sites can produce the same id and content independently. If the time matches to the
	// microsecond too, one site is a copy of the other, and the event is a duplicate.
	return isSameContent && (isSameOrigin || isSameTime), nil
}

// hasLastAcked reports whether the dedup table (fleet_known) contains req.LastAcked, the last event
// for which the node got an acknowledgement. If so, headquarters has imported all earlier events
// too, and the node can resume at its cursor.
//
// The result is a false negative if the event was imported under a new id, was first imported from
// another data directory, or is pruned at the node. The node then resends events, which is safe.
func hasLastAcked(ctx context.Context, q store.Querier, req *fleet.Request) (found bool, err error) {
	id, parseErr := ulid.ParseStrict(req.LastAcked.ID)
	if parseErr != nil {
		return false, nil // The id is empty or invalid, so there is nothing to look up.
	}

	const (
		isSameDirectory = `l.log_id = ?2`      // The site name may differ, if the node is a copy.
		isSameTime      = `k.appended_at = ?3` // A node that has pruned the event sends the time 0.
		hasNoStoredTime = `k.content = 0`      // An older headquarters stored neither hash nor time.
	)
	err = q.QueryRowContext(ctx, `
		SELECT EXISTS (
			SELECT 1 FROM fleet_known k
			JOIN fleet_logs l ON l.number = k.log
			WHERE k.event_id = ?1 AND `+isSameDirectory+` AND (`+isSameTime+` OR `+hasNoStoredTime+`))`,
		id[:], req.DirectoryID, req.LastAcked.CreatedAt).Scan(&found)
	return found, err
}

// isImported reports whether an event has been imported from the site, under its own id or under
// the id that it gets after a collision.
func isImported(ctx context.Context, q store.Querier, site, eventID string) (found bool, err error) {
	id, parseErr := ulid.ParseStrict(eventID)
	if parseErr != nil {
		return false, nil // Headquarters never imports an event whose id is not a ULID.
	}
	renamed := renamedID(site, id)

	// Also search the logs that were split off into a new site. Their `via` is the original site.
	err = q.QueryRowContext(ctx, `
		SELECT EXISTS (
			SELECT 1 FROM fleet_known k
			JOIN fleet_logs l ON l.number = k.log
			WHERE k.event_id IN (?, ?) AND ? IN (l.site, l.via))`,
		id[:], renamed[:], site).Scan(&found)
	return found, err
}

// countImported returns how many of the given events have been imported from the site.
func countImported(ctx context.Context, q store.Querier, site string, eventIDs []string) (count int64, err error) {
	for _, id := range eventIDs {
		found, err := isImported(ctx, q, site, id)
		if err != nil {
			return 0, err
		}
		if found {
			count++
		}
	}
	return count, nil
}

// renamedID returns the id for a site's event whose own id belongs to another event.
func renamedID(site string, id ulid.ULID) ulid.ULID {
	sum := sha256.Sum256([]byte(site + "\x00" + id.String()))
	_ = id.SetEntropy(sum[:10]) // It fails only if the length is not 10.
	return id
}

// HasImported reports whether an event of the log has come from a site. Its headers alone do not prove that,
// because a handler may have copied them.
func HasImported(ctx context.Context, q store.Querier, event *outbox.Record) (bool, error) {
	headers, _ := event.Headers() // The event's route reports the error.
	if headers[LogHeader] == "" {
		return false, nil
	}

	isHeadquarters, err := IsHeadquarters(ctx, q)
	if err != nil {
		return false, err
	}
	if !isHeadquarters {
		return false, nil
	}

	id, err := ulid.ParseStrict(event.EventID)
	if err != nil {
		return false, err
	}
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 FROM fleet_known WHERE event_id = ?`, id[:]), new(int))
}
