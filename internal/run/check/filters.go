package check

import (
	"context"
	"slices"

	"outlog/internal/deliver"
	"outlog/internal/deliver/jq"
	"outlog/internal/engine/consumerstate"
	"outlog/store"
)

// recentLimit is how many of a log's latest events count as recent.
const recentLimit = 10_000

// recentEventsSQL is a table of the position and type of the last ?1 events. It leaves out the runs of schedules,
// which say nothing about the application's events.
var recentEventsSQL = `(
	SELECT position, type FROM (SELECT position, type, aggregate_type FROM outbox ORDER BY position DESC LIMIT ?1) o
	WHERE NOT ` + consumerstate.IsRunSQL("o") + `)`

// FilterWarnings tests the targets' filters, `batch_body` and placeholders against the recent events, and
// returns warnings about likely mistakes.
func FilterWarnings(ctx context.Context, db *store.Engine, targets []deliver.Spec) (warnings []string, err error) {
	_, warnings, err = checkFilters(ctx, db, targets)
	return warnings, err
}

// checkFilters tests the targets' filters, `batch_body` and placeholders against the log's recent events.
// It returns the result of each `when` by target name, and warnings about likely mistakes. If the
// log has no event for a target, it uses the given samples instead. db is nil before the first
// start.
func checkFilters(
	ctx context.Context, db *store.Engine, targets []deliver.Spec, samples ...eventSample,
) (dryRuns map[string]*jq.DryRunResult, warnings []string, err error) {
	if db != nil {
		unmatched, err := FindUnmatched(ctx, db, targets)
		if err != nil {
			return nil, nil, err
		}
		for _, u := range unmatched {
			warnings = append(warnings, u.Warning)
		}
		samples = append([]eventSample{recentEvents(ctx, db)}, samples...)
	}

	dryRuns, whenWarnings, err := dryRunWhens(targets, samples...)
	warnings = slices.Concat(warnings, whenWarnings, dryRunBatchBodies(targets, samples...), dryRunPlaceholders(targets, samples),
		checkTenantIDs(targets, samples))
	return dryRuns, warnings, err
}
