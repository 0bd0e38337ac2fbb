package run

import (
	"context"
	"os"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/source/capture"
	"outlog/internal/source/intake"
	"outlog/node"
)

// migrationTime is how long an application may take to create its file or its tables, in all its starts
// together. After that, a mistake in the settings or a failing migration is the more likely cause.
const migrationTime = 5 * time.Minute

const expectedAdvice = "outlog waits for the application's migrations"

// awaited records how long earlier starts have waited for the migrations.
type awaited struct {
	Time time.Duration `json:"nanoseconds"`
}

func awaitedPath(dir string) string { return node.DatabasePath(dir) + ".awaited" }

func readAwaited(dir string) time.Duration {
	var a awaited
	_ = readJSON(awaitedPath(dir), &a) // without it, the time begins again
	return a.Time
}

// countAwaited returns since when a source is missing, as if the earlier starts had been part of this one.
func (r *Runner) countAwaited(expected bool, since time.Time) time.Time {
	if expected {
		return since.Add(-r.awaited)
	}
	return since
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

// recordAwaited keeps the record up to date until the migrations are done, or ctx ends.
func (r *Runner) recordAwaited(ctx context.Context) {
	path := awaitedPath(r.currentConfig().Dir)
	began := time.Now()
	stored := r.awaited
	for running := true; running; {
		running = retry.Sleep(ctx, 15*time.Second)
		if !r.awaitsMigrations() {
			_ = os.Remove(path) // usually there is none
			return
		}
		if stored < migrationTime {
			stored = r.awaited + time.Since(began)
			_ = writeJSON(path, awaited{stored}) // the node reports a disk that cannot be written
		}
	}
}
