package intake

import (
	"context"

	"outlog/internal/base/logrow"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// A cursor beyond an event does not prove that the event was handled: the target may have begun
// after it. So a row is deleted only if some target, the stream or headquarters was offered its
// event. Table intake_offered keeps that fact for targets that were removed.

// wasOffered is an SQL condition on the ledger entry r. It is also true for an entry without a
// position, whose row was discarded or cancelled, or came back after its event was pruned.
const wasOffered = `(
	coalesce(r.position, 0) = 0
	OR r.position > coalesce(` + consumerstate.LowestStartSQL + `, r.position)
	OR EXISTS (
		SELECT 1 FROM intake_offered f
		WHERE r.position > f.after
			AND r.position <= coalesce(f.through, (SELECT position FROM outlog_relay WHERE name = f.relay))))`

// recordRelayStarts stores the position after which each new relay begins. The relay never
// publishes the events that were pruned before. So their rows must stay, although its cursor is
// past them.
func recordRelayStarts(ctx context.Context, tx *store.Tx) error {
	// A relay is in use if its fencing token is positive.
	_, err := tx.ExecContext(ctx, `
		INSERT OR IGNORE INTO intake_offered (relay, after)
		SELECT name, pruned_through
		FROM outlog_relay, `+logrow.RowSQL+`
		WHERE token > 0`)
	return err
}
