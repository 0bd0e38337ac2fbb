package consumerstate

import (
	"context"
	"time"

	"outlog/store"
)

// A target stores an intent before it searches for a Gain, so that the next start can resume the work.

// gainIntent is the JSON path of the intent in outlog_consumers.retired_at, where a target stores no
// routes. The intent has the fields of a Deployment that a later start could not work out.
const gainIntent = `$.outlog_gain`

// HasGainIntent is the SQL condition that target ?1 has begun a gain, and not finished it.
const HasGainIntent = `(SELECT retired_at -> '` + gainIntent + `' IS NOT NULL FROM outlog_consumers WHERE name = ?1)`

// BeginGain stores the intent, and marks the target as running. If an interrupted gain has left an intent,
// it updates deployment from that instead.
func BeginGain(ctx context.Context, tx *store.Tx, name string, deployment *Deployment) error {
	const storeIntent = `
		UPDATE outlog_consumers
		SET running = 1, retired_at = json_insert(retired_at, '` + gainIntent + `', json_object('at', ?2, 'first', ?3))
		WHERE name = ?1
		RETURNING retired_at ->> '` + gainIntent + `.at', retired_at ->> '` + gainIntent + `.first'`

	var at int64
	intent := tx.QueryRowContext(ctx, storeIntent, name, deployment.At.UnixMicro(), deployment.IsFirstTarget)
	if err := intent.Scan(&at, &deployment.IsFirstTarget); err != nil {
		return err
	}
	deployment.At = time.UnixMicro(at)
	return nil
}

// EndGain deletes the intent, if there is one.
func EndGain(ctx context.Context, tx *store.Tx, name string) error {
	const query = `
		UPDATE outlog_consumers SET retired_at = json_remove(retired_at, '` + gainIntent + `')
		WHERE name = ?1 AND ` + HasGainIntent

	_, err := tx.ExecContext(ctx, query, name)
	return err
}

// IsGaining reports whether a target has an intent.
func IsGaining(ctx context.Context, q store.Querier, name string) (bool, error) {
	return store.Found(q.QueryRowContext(ctx, `SELECT 1 WHERE `+HasGainIntent, name), new(int))
}
