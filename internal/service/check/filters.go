package check

import (
	"context"
	"slices"

	"outlog/internal/deliver"
	"outlog/internal/deliver/jq"
	"outlog/store"
)

// recentLimit is how many of a log's latest events count as recent.
const recentLimit = 10_000

// SuspectFilters returns the warnings about the filters and the batch_body of some targets.
func SuspectFilters(ctx context.Context, db *store.DB, targets []deliver.Spec) (warnings []string, err error) {
	_, warnings, err = checkFilters(ctx, db, targets)
	return warnings, err
}

// checkFilters is SuspectFilters, and also returns the trial of each when. If the log has no event
// for a target, its when is tried on the other samples. db is nil before the first start.
func checkFilters(ctx context.Context, db *store.DB, targets []deliver.Spec, samples ...sample) (trials map[string]*jq.DryRunResult, warnings []string, err error) {
	if db != nil {
		unmatched, err := FindUnmatched(ctx, db, targets)
		if err != nil {
			return nil, nil, err
		}
		for _, u := range unmatched {
			warnings = append(warnings, u.Warning)
		}
		samples = append([]sample{recentEvents(ctx, db)}, samples...)
	}
	trials, doubts, err := tryWhens(targets, samples...)
	return trials, slices.Concat(warnings, doubts, tryBatchBodies(targets, samples...)), err
}
