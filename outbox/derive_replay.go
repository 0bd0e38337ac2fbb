package outbox

import (
	"context"

	"outlog/store"
)

// These expressions on the receipt o take the arguments of receiptSet.sqlArgs.
const (
	// sqlIsReplayed holds if o is older than the consumer itself, than a resend of the input (?1), or
	// than a reset to before the input (?3). Ids derive from a consumer's first name (?2). No subquery
	// depends on o, so SQLite runs each once.
	sqlIsReplayed = `(
		o.created_at < (SELECT max(created_at) FROM outlog_consumers WHERE name IN ` + sqlOwnName + `)
		OR o.created_at <= (
			SELECT max(at) FROM outlog_attempts
			WHERE consumer IN ` + sqlOwnName + ` AND event_id = ?1 AND outcome = 'resent')
		OR o.position <= (SELECT max(argument ->> 'head') ` + sqlFromResets + `)
		OR o.created_at < (SELECT max(done_at) ` + sqlFromResets + `)) IS TRUE`

	sqlOwnName    = `(SELECT name FROM outlog_consumers WHERE ?2 IN (name, names ->> 0))`
	sqlFromResets = `
		FROM outlog_requests
		WHERE consumer IN ` + sqlOwnName + ` AND done_at > 0 AND error = ''
			AND (argument ->> 'position' < ?3 OR argument ->> 'to' = 'beginning')`
)

// changeWarning identifies a warning of warnOfChangedEvent. Each reset raises the consumer's generation.
type changeWarning struct {
	consumer       string
	generation     int64
	isIncomparable bool
}

// warnOfChangedEvent logs a warning if a new event may be the second for the same fact. That is so if this
// call has not repeated an earlier event of the same aggregate and type, which is from before a replay, or
// is pruned and of another schema version. Each warning is logged once for a consumer and reset.
func (h *appendHistory) warnOfChangedEvent(ctx context.Context, tx Execer, incoming *appendReceipt) error {
	const query = `
		SELECT o.event_id, coalesce(c.name, ?2), coalesce(c.generation, 0),
			o.schema_version <> ?9 AND o.superseded_by IS NULL
				AND NOT EXISTS (SELECT 1 FROM outbox WHERE event_id = o.event_id) AS is_incomparable
		FROM outlog_receipts o LEFT JOIN outlog_consumers c ON c.name IN ` + sqlOwnName + `
		WHERE ` + sqlIsInSet + ` AND o.call <> ?6 AND o.aggregate_hash = ?7 AND o.type = ?8
			AND (is_incomparable OR ` + sqlIsReplayed + `)`

	similar := h.byKind[incoming.eventKind]
	if similar == nil || similar.hasCheckedChange {
		return nil
	}

	var earlierID string
	var warning changeWarning
	args := h.receipts.sqlArgs(h.call, incoming.AggregateHash, incoming.Type, incoming.SchemaVersion)
	hasChanged, err := store.Found(tx.QueryRowContext(ctx, query, args...),
		&earlierID, &warning.consumer, &warning.generation, &warning.isIncomparable)
	if err != nil {
		return err
	}
	similar.hasCheckedChange = true
	if !hasChanged {
		return nil
	}
	if _, isLogged := h.log.changeWarnings.LoadOrStore(warning, true); isLogged {
		return nil
	}

	logger := h.log.versions.logger.With("consumer", warning.consumer, "type", incoming.Type,
		"input", h.input.EventID, "earlier_event", earlierID,
		"advice", "if they mean the same, pause the consumers of this type and check their effects; further cases are not logged")
	if warning.isIncomparable {
		logger.Warn("a handler's event cannot be compared with a pruned one of another schema version, so both count")
	} else {
		logger.Warn("a replay appends a different event than before for the same input, so both count")
	}
	return nil
}
