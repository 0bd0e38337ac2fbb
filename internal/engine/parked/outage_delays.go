package parked

import (
	"context"
	"time"

	"outlog/store"
)

// ShortenOutageDelays lets the events that have last failed in an outage wait no longer than delay. Their backoff then
// grows from that value again. It reads each of the consumer's retries that is due later.
func (q Queue) ShortenOutageDelays(ctx context.Context, tx *store.Tx, delay time.Duration) error {
	const query = `
		UPDATE outlog_parked INDEXED BY outlog_parked_due SET next_attempt_at = ?2, delay_us = ?3
		WHERE consumer = ?1 AND state = 'retrying' AND next_attempt_at > ?2 AND cause = 'outage' AND failing_since > 0`

	_, err := tx.ExecContext(ctx, query, q.Consumer, tx.Now().Add(delay).UnixMicro(), delay.Microseconds())
	return err
}
