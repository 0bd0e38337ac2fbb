package consumerstate

import (
	"context"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// PauseAsCopy pauses the consumers of a copied log that no node has open. One that is paused already keeps its pause,
// and gets the original's path. It works on a log of any version, because a restore does not migrate its copy.
func PauseAsCopy(ctx context.Context, db outbox.Execer, original string, now time.Time) error {
	const addReason = `paused_reason = coalesce(nullif(paused_reason, ''), 'by an operator') || '; ' || ?2`

	const pauseAll = `
		INSERT INTO outlog_attempts (at, outcome, consumer, error) SELECT ?1, 'paused', name, ?2 FROM outlog_consumers WHERE NOT paused;
		UPDATE outlog_consumers SET copy_of = ?3, ` + addReason + ` WHERE paused AND copy_of = '' AND paused_by <> ?5;
		UPDATE outlog_consumers SET paused = 1, paused_at = ?1, paused_reason = ?2, copy_of = ?3, paused_by = ?4 WHERE NOT paused`

	// An older log has only the reason, from which its migration takes the path.
	const pauseAllUnmigrated = `
		UPDATE outlog_consumers SET ` + addReason + `
		WHERE paused AND paused_reason <> '` + parked.GoneReason + `'
			AND paused_reason NOT GLOB '*copied from [/\]*' AND paused_reason NOT GLOB '*copied from ?:[/\]*';
		UPDATE outlog_consumers SET paused = 1, paused_at = ?1, paused_reason = ?2 WHERE NOT paused`

	const selectNewColumn = `SELECT 1 FROM pragma_table_info('outlog_consumers', 'main') WHERE name = 'copy_of'`
	isMigrated, err := store.Found(db.QueryRowContext(ctx, selectNewColumn), new(int))
	if err != nil {
		return err
	}

	reason := parked.CopyReason(original)
	if isMigrated {
		_, err = db.ExecContext(ctx, pauseAll, now.UnixMicro(), reason, original, string(parked.ByCopy), string(parked.ByReceiver))
	} else {
		_, err = db.ExecContext(ctx, pauseAllUnmigrated, now.UnixMicro(), reason)
	}
	return err
}
