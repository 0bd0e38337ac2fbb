package health

import (
	"context"
	"fmt"
	"os"
	"time"

	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// keptStarts is how many rows outlog_starts has at most.
const keptStarts = 1000

// StoreStart records that a process has started. A repeated call changes nothing.
func StoreStart(ctx context.Context, tx outbox.Execer, at time.Time) error {
	const statements = `
		INSERT INTO outlog_starts (started_at)
		SELECT ?1 WHERE NOT EXISTS (
			SELECT 1 FROM outlog_starts WHERE id = (SELECT max(id) FROM outlog_starts) AND started_at = ?1 AND stopped_at IS NULL);
		DELETE FROM outlog_starts WHERE id <= (SELECT max(id) FROM outlog_starts) - ?2`

	if _, err := tx.ExecContext(ctx, statements, at.UnixMicro(), keptStarts); err != nil {
		return err
	}
	return AppendHistory(ctx, tx, at, parked.VerbStarted, fmt.Sprint("pid ", os.Getpid()))
}

// StoreStop records that the latest process has stopped cleanly.
func StoreStop(ctx context.Context, tx outbox.Execer, at time.Time) error {
	const query = `UPDATE outlog_starts SET stopped_at = ? WHERE id = (SELECT max(id) FROM outlog_starts)`

	if _, err := tx.ExecContext(ctx, query, at.UnixMicro()); err != nil {
		return err
	}
	return AppendHistory(ctx, tx, at, parked.VerbStopped, fmt.Sprint("pid ", os.Getpid()))
}

// storeRestore records that the log was restored. The process that ran when its copy was made does not count as crashed.
func storeRestore(ctx context.Context, tx outbox.Execer, at time.Time) error {
	const forgetRunning = `
		DELETE FROM outlog_starts WHERE id = (SELECT max(id) FROM outlog_starts) AND stopped_at IS NULL AND started_at < ?`

	if _, err := tx.ExecContext(ctx, forgetRunning, at.UnixMicro()); err != nil {
		return err
	}
	return AppendHistory(ctx, tx, at, parked.VerbRestored, "the log is restored from a copy; what happened after that copy was made is missing here")
}

// CountCrashes counts the processes that have started since a time, and have ended without a clean
// stop. hasOwner says whether the latest process is still running.
func CountCrashes(ctx context.Context, db *store.Engine, since time.Time, hasOwner bool) (crashes int, err error) {
	const query = `
		SELECT count(*) FROM outlog_starts
		WHERE started_at >= ?1 AND stopped_at IS NULL AND NOT (?2 AND id = (SELECT max(id) FROM outlog_starts))`

	err = db.Reader().QueryRowContext(ctx, query, since.UnixMicro(), hasOwner).Scan(&crashes)
	return crashes, err
}

// readDowntime returns how long outlog has been stopped since a time. It adds up the periods from
// each clean stop to the next start. Crashes do not count, because their time is not known.
func readDowntime(ctx context.Context, q store.Querier, since time.Time) (time.Duration, error) {
	const query = `
		SELECT coalesce(sum(max(0, next_start - stopped_at)), 0)
		FROM (SELECT stopped_at, lead(started_at) OVER (ORDER BY id) AS next_start FROM outlog_starts)
		WHERE stopped_at >= ?`

	var micros int64
	err := q.QueryRowContext(ctx, query, since.UnixMicro()).Scan(&micros)
	return time.Duration(micros) * time.Microsecond, err
}
