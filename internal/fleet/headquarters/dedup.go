package headquarters

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/base/private"
	"outlog/internal/fleet"
	"outlog/outbox"
	"outlog/store"
)

// volatileHeaders may differ when the same event is appended a second time. That happens when a
// site has lost its data directory and imports its rows again.
var volatileHeaders = []string{
	outbox.OccurredAt,
	outbox.NotBefore,
	private.SupersedesHeader,
	"source_event_id",
	"source_row",
	"traceparent",
	"tracestate",
}

// contentHash hashes an event without its id, position, time and volatileHeaders. The result is
// never 0, which means "no hash" in the dedup table (fleet_known). The hash is stored, so its
// definition must not change.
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
	return int64(binary.BigEndian.Uint64(hash.Sum(nil)) | 1)
}

// appendUnlessDuplicate appends an event to headquarters' event log, unless the event was imported
// before. If the event is invalid, refusal says why.
//
// If id already belongs to a different event, the loop tries again under a new id ("renames" the
// event). The new id depends only on the old id and the site, so a resent event gets the same new
// id, and is recognized as a duplicate.
func (h *Headquarters) appendUnlessDuplicate(
	ctx context.Context, tx *store.Tx, log *siteLog, event *fleet.Event, id ulid.ULID,
) (isNew bool, refusal string, err error) {
	received := h.toReceived(log, event)
	hash := contentHash(event, received.Headers)

	for isRenamed := false; ; isRenamed = true {
		// Add the id to the dedup table (fleet_known), unless it is already there.
		inserted, err := store.Affected(tx.ExecContext(ctx, insertKnownIDSQL, id[:], log.number, hash, event.CreatedAt))
		if err != nil {
			return false, "", err
		}

		if inserted == 0 {
			// A site has sent this id before.
			isDuplicate, err := log.isDuplicate(ctx, tx, event, id, hash)
			if err != nil {
				return false, "", err
			}
			if isDuplicate {
				return false, "", nil
			}
		} else {
			// No site has sent this id, but headquarters' event log may still have it.
			received.ID = id.String()
			receipt, err := h.eventLog.Receive(ctx, tx, received)
			if errors.Is(err, outbox.ErrInvalidEvent) || errors.Is(err, outbox.ErrUnknownVersion) {
				// Undo the insert, or a retry of the refused event would count as a duplicate.
				_, deleteErr := tx.ExecContext(ctx, `DELETE FROM fleet_known WHERE event_id = ?`, id[:])
				return false, err.Error(), deleteErr
			}
			if err != nil {
				return false, "", err
			}
			if !receipt.Differs {
				if isRenamed {
					log.renamedEvents++
					log.renamedAt = tx.Now().UnixMicro()
				}
				return !receipt.Known, "", nil // The event was appended, or the event log had it.
			}
		}

		// The id belongs to a different event.
		received.Origin[IDHeader] = event.ID
		id = renamedID(log.site, id)
	}
}

// insertKnownIDSQL adds an event id to the dedup table, unless it is there already.
const insertKnownIDSQL = `
	INSERT INTO fleet_known (event_id, log, content, appended_at)
	VALUES (?, ?, ?, ?)
	ON CONFLICT DO NOTHING`

// isDuplicate reports whether event is the same event that the dedup table has under id. If both
// come from the same site, equal content is enough. If they come from different sites, their
// creation times must be equal too: two sites can produce equal content independently, but an equal
// microsecond means that one site's data directory is a copy of the other's.
func (l *siteLog) isDuplicate(
	ctx context.Context, tx *store.Tx, event *fleet.Event, id ulid.ULID, hash int64,
) (bool, error) {
	var knownHash, appendedAt int64
	var site, directoryID string
	err := tx.QueryRowContext(ctx, `
		SELECT k.content, k.appended_at, coalesce(l.site, ''), coalesce(l.log_id, '')
		FROM fleet_known k
		LEFT JOIN fleet_logs l ON l.number = k.log
		WHERE k.event_id = ?`,
		id[:]).Scan(&knownHash, &appendedAt, &site, &directoryID)
	if err != nil {
		return false, err
	}

	isSameSite := site == l.site
	if knownHash == 0 { // An older headquarters has imported the event, and stored no hash.
		isSameDirectory := directoryID == l.directoryID
		return matchesStoredEvent(ctx, tx, event, id, isSameSite || isSameDirectory)
	}
	return knownHash == hash && (isSameSite || appendedAt == event.CreatedAt), nil
}

// matchesStoredEvent reports whether a site's event duplicates the event with this id in
// headquarters' event log. Use it if the dedup table has no content hash for the id. sameOrigin is
// true if both events come from the same site or data directory.
func matchesStoredEvent(
	ctx context.Context, tx *store.Tx, event *fleet.Event, id ulid.ULID, sameOrigin bool,
) (bool, error) {
	var sameContent, sameTime bool
	occurredAt := time.UnixMicro(event.CreatedAt).UTC().Format(time.RFC3339Nano)

	// Headquarters may have prefixed the aggregate id with "SITE/". The coalesce turns a nil
	// payload, which is bound as NULL, into an empty blob.
	row := tx.QueryRowContext(ctx, `
		SELECT aggregate_type = ?2
				AND aggregate_id IN (?3, (headers ->> '$.site') || '/' || ?3)
				AND type = ?4
				AND CAST(payload AS BLOB) = coalesce(?5, x'') AS same_content,
			headers ->> '$.occurred_at' IS ?6 AS same_time
		FROM outbox
		WHERE event_id = ?1`,
		id.String(), event.AggregateType, event.AggregateID, event.Type, event.Payload, occurredAt)
	found, err := store.Found(row, &sameContent, &sameTime)
	if err != nil {
		return false, err
	}

	if !found {
		return sameOrigin, nil // The event was pruned, so only its origin can be compared.
	}
	return sameContent && (sameOrigin || sameTime), nil
}

// hasLastAcked reports whether the dedup table (fleet_known) contains req.LastAcked, the last event
// for which the node got an acknowledgement. If so, headquarters has imported all earlier events
// too, and the node can resume at its cursor.
//
// The result is a false negative if the event was imported under a new id, or was first imported
// from another data directory.
func hasLastAcked(ctx context.Context, q store.Querier, req *fleet.Request) (found bool, err error) {
	id, parseErr := ulid.ParseStrict(req.LastAcked.ID)
	if parseErr != nil {
		return false, nil // The request names no such event.
	}

	// Match by data directory (log_id) instead of by site, because a copy may have a new site name.
	// Rows from an older headquarters (content = 0) have no time to compare.
	err = q.QueryRowContext(ctx, `
		SELECT EXISTS (
			SELECT 1 FROM fleet_known k
			JOIN fleet_logs l ON l.number = k.log
			WHERE k.event_id = ?1 AND l.log_id = ?2 AND (k.content = 0 OR k.appended_at = ?3))`,
		id[:], req.DirectoryID, req.LastAcked.CreatedAt).Scan(&found)
	return found, err
}

// allImported reports whether all the given events have been imported from the site, through
// any of its logs. ids are separated by spaces. It returns false for an empty list.
func allImported(ctx context.Context, q store.Querier, site, ids string) (found bool, err error) {
	for text := range strings.FieldsSeq(ids) {
		id, parseErr := ulid.ParseStrict(text)
		if parseErr != nil {
			return false, nil
		}

		// An event whose id belonged to a different event was imported under a new id, so search
		// for both ids. Also search the site logs that Split has moved to another site name: their
		// column `via` holds the original name.
		renamed := renamedID(site, id)
		err = q.QueryRowContext(ctx, `
			SELECT EXISTS (
				SELECT 1 FROM fleet_known k
				JOIN fleet_logs l ON l.number = k.log
				WHERE k.event_id IN (?1, ?2) AND ?3 IN (l.site, l.via))`,
			id[:], renamed[:], site).Scan(&found)
		if err != nil {
			return false, err
		}
		if !found {
			return false, nil
		}
	}
	return found, nil
}

// renamedID returns the id for a site's event whose own id belongs to another event.
func renamedID(site string, id ulid.ULID) ulid.ULID {
	sum := sha256.Sum256([]byte(site + "\x00" + id.String()))
	_ = id.SetEntropy(sum[:10]) // It fails only if the length is not 10.
	return id
}
