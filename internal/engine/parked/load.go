package parked

import (
	"context"
	"database/sql/driver"
	"time"

	"outlog/internal/base/damage"
	"outlog/outbox"
	"outlog/store"
)

// Load fills in a parked event from the log, with its corrected payload if it has one. If the event
// fails its checksum, its headers are set to damage.CorruptHeaders.
func (q Queue) Load(ctx context.Context, reader store.Querier, event *outbox.Record) error {
	const query = `SELECT ` + eventColumns + ` FROM outbox o WHERE position = ?2`

	var corrected any
	v, err := damage.ScanEvent(reader.QueryRowContext(ctx, query, q.Consumer, event.Position), &corrected)
	if err != nil {
		return err
	}

	stored := recordOf(v, corrected)
	if stored.RawHeaders == damage.CorruptHeaders {
		// The aggregate may be the damaged part, so the event keeps the one from its parked row.
		event.Payload = stored.Payload
		event.RawHeaders = stored.RawHeaders
		event.CreatedAt = stored.CreatedAt
		return nil
	}

	*event = stored
	return nil
}

// eventColumns lists the 13 columns of the event o that recordOf takes, followed by its corrected
// payload for consumer ?1.
const eventColumns = `
	o.position, o.event_id, o.aggregate_type, o.aggregate_id, o.aggregate_version, o.previous_position,
	o.type, o.schema_version, o.content_type, o.payload, o.headers, o.created_at, o.checksum,
	(` + selectCorrectedPayload + `)`

// recordOf builds an event from the values of eventColumns, and verifies its checksum. corrected
// replaces the payload unless it is nil.
func recordOf(v []driver.Value, corrected any) outbox.Record {
	damage.StripIfCorrupt(v)
	r := outbox.Record{
		Position:         valueAs[int64](v[0]),
		EventID:          valueAs[string](v[1]),
		AggregateType:    valueAs[string](v[2]),
		AggregateID:      valueAs[string](v[3]),
		AggregateVersion: valueAs[int64](v[4]),
		Previous:         valueAs[int64](v[5]),
		Type:             valueAs[string](v[6]),
		SchemaVersion:    int(valueAs[int64](v[7])),
		ContentType:      valueAs[string](v[8]),
		Payload:          valueAs[[]byte](v[9]),
		RawHeaders:       valueAs[string](v[10]),
		CreatedAt:        time.UnixMicro(valueAs[int64](v[11])).UTC(),
	}
	if corrected != nil {
		r.Payload = valueAs[[]byte](corrected)
	}
	return r
}

// ScanBlockedAfter yields up to limit events that wait behind the given blocker, in order and with
// their payloads. It stops before an event that has been tried, is damaged or has Item.IsOrderPending,
// and when yield returns false.
func (q Queue) ScanBlockedAfter(ctx context.Context, scanner Scanner, blocker *outbox.Record, limit int, yield func(*outbox.Record) bool) error {
	args := []any{q.Consumer, blocker.AggregateType, blocker.AggregateID, blocker.Position, limit}
	return scanner.Scan(ctx, q.queryText(selectBlockedEvents), args, func(v []driver.Value) bool {
		corrected, isUntried := v[13], v[14] == int64(1)
		event := recordOf(v, corrected)
		return isUntried && event.RawHeaders != damage.CorruptHeaders && yield(&event)
	})
}

var selectBlockedEvents = orderedQueryOf(`
	SELECT ` + eventColumns + `, o.position IS NOT NULL AND k.failed_at = 0 AND k.deaths = 0 AND k.order_pending_since = 0
	FROM outlog_parked k INDEXED BY outlog_parked_aggregate
	LEFT JOIN outbox o ON o.position = k.position AND o.event_id = k.event_id
	WHERE ` + isBlockedAfter)
