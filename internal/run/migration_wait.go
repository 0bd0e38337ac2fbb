package run

import (
	"context"
	"os"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/retry"
	"outlog/internal/run/capture"
	"outlog/internal/run/intake"
)

// migrationGracePeriod is how long an application may take to create its file or its tables, summed
// over all its starts. After that, a mistake in the settings or a failing migration is the more
// likely reason why they are missing.
const migrationGracePeriod = 5 * time.Minute

// migrationWaitSaveInterval is how often the time spent waiting for migrations is saved.
const migrationWaitSaveInterval = 15 * time.Second

const awaitingMigrationsAdvice = "outlog waits for the application's migrations"

// migrationWait records how long earlier starts have waited for the migrations.
type migrationWait struct {
	Time time.Duration `json:"nanoseconds"`
}

func migrationWaitPath(dir string) string { return datadir.Awaited.In(dir) }

func readMigrationWait(dir string) time.Duration {
	var wait migrationWait
	_ = readJSON(migrationWaitPath(dir), &wait) // Without the file, the grace period starts over.
	return wait.Time
}

// includeEarlierWait adjusts the time since which a file or table has been missing. If the
// application is expected to create it, the time is moved back by the wait of earlier starts, so
// that a restart does not renew the grace period.
func (r *Runner) includeEarlierWait(isExpected bool, missingSince time.Time) time.Time {
	if isExpected {
		return missingSince.Add(-r.earlierMigrationWait)
	}
	return missingSince
}

// awaitsMigrations reports whether the application has yet to create a file or a table.
func (r *Runner) awaitsMigrations() bool {
	if p := r.currentConfig().Pattern; p != nil && p.CheckFolder() != nil {
		return true
	}

	for _, c := range r.captures {
		if slices.ContainsFunc(c.Status(), func(s capture.Status) bool { return s.Expected }) {
			return true
		}
	}

	return slices.ContainsFunc(r.intakes, func(in *intake.Intake) bool { return in.Status().Expected })
}

// trackMigrationWait saves how long outlog has waited for the application to create its tables, so
// that restarts cannot postpone the warning about missing tables for ever. It saves the total
// regularly and when ctx ends, until it exceeds the grace period. Once the tables exist, it deletes
// the saved total and returns.
func (r *Runner) trackMigrationWait(ctx context.Context) {
	path := migrationWaitPath(r.currentConfig().Dir)
	startedAt := time.Now()
	totalWait := r.earlierMigrationWait

	for running := true; running; {
		running = retry.Sleep(ctx, migrationWaitSaveInterval)
		if !r.awaitsMigrations() {
			_ = os.Remove(path) // Usually the file does not exist.
			return
		}

		if totalWait < migrationGracePeriod {
			totalWait = r.earlierMigrationWait + time.Since(startedAt)
			_ = writeJSON(path, migrationWait{totalWait}) // The node reports a disk that cannot be written.
		}
	}
}
