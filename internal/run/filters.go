package run

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/node"
)

// This file warns of filters that do not fit the recent events. A target's filters are its settings
// `types` and `when`.

const (
	// filterScanInterval is how often a running service compares the filters with the log.
	filterScanInterval = 10 * time.Second
	// filterScanPauseFactor is the minimum pause after a scan, as a multiple of the scan's
	// duration.
	filterScanPauseFactor = 50
)

// watchFilters keeps the health warnings about the targets' `types` and `when` up to date, until
// ctx ends. It tests them against the recent events after each reload, and when the log has grown.
// Scans for new events are spaced out, so that they use at most 2% of a processor. A failed scan is
// simply repeated, because the node itself reports an unreadable log.
func (r *Runner) watchFilters(ctx context.Context) {
	var scannedConfig *Config
	var scannedHead int64
	var nextScanAt time.Time

	for running := true; running; running = retry.Sleep(ctx, filterScanInterval) {
		config := r.currentConfig()
		head, err := r.Head(ctx)
		if err != nil {
			continue
		}

		startedAt := time.Now()
		wasReloaded := config != scannedConfig
		isDueForNewEvents := head != scannedHead && startedAt.After(nextScanAt)
		if !wasReloaded && !isDueForNewEvents {
			continue
		}
		if err := r.scanFilters(ctx, config); err != nil {
			continue
		}

		scannedConfig = config
		scannedHead = head
		nextScanAt = time.Now().Add(filterScanPauseFactor * time.Since(startedAt))
	}
}

// scanFilters tests the targets' `types` and `when` against the recent events, and stores a health
// warning for each likely mistake.
//
// A type pattern that matches no event is reported only if it looks like a misspelling. Otherwise
// its events may just be rare, and the warning would never end. `outlog check` and `outlog doctor`
// report all unmatched patterns.
func (r *Runner) scanFilters(ctx context.Context, config *Config) error {
	db := r.node.Store()
	unmatched, err := check.FindUnmatched(ctx, db, config.Targets)
	if err != nil {
		return err
	}
	whenWarnings, err := check.WhenWarnings(ctx, db, config.Targets)
	if err != nil {
		return err
	}

	var reasons []node.Reason
	warn := func(detail, advice string) {
		reasons = mergeReason(reasons, health.SettingSuspicious.Reason(health.SettingsStage, detail, advice))
	}
	for _, pattern := range unmatched {
		isMisspelled := pattern.Advice != ""
		if isMisspelled {
			warn(pattern.Warning, pattern.Advice)
		}
	}
	for _, warning := range whenWarnings {
		warn(warning, "correct the expression and run `outlog reload`; "+
			"`outlog resend --target NAME --since TIME` can then send the events that it has skipped")
	}
	reasons = append(reasons, config.filteredScheduleReasons(db.Now())...)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.filterWarnings = reasons
	return nil
}

// filteredScheduleReasons reports the schedules whose runs no `when` accepts, like those without a route.
func (c *Config) filteredScheduleReasons(now time.Time) (reasons []node.Reason) {
	kind := health.ScheduleUnrouted
	if c.IsSite() || c.HasStream() {
		kind = health.ScheduleUnroutedHere // Another node may do the job.
	}

	for _, s := range check.FilteredSchedules(c.Config, now) {
		reasons = append(reasons, kind.Reason(health.Stage(health.ScheduleStage, s.Name), s.Detail, s.Advice))
	}
	return reasons
}

// filterReasons returns the warnings of the last scan.
func (r *Runner) filterReasons(context.Context) []node.Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.filterWarnings)
}

// logFilterWarnings logs likely mistakes in the targets' `types` and `when`. It is for `outlog run
// --once`, which has no health report to show them in.
func (r *Runner) logFilterWarnings(ctx context.Context) {
	_ = r.scanFilters(ctx, r.currentConfig()) // The node itself reports an unreadable log.
	for _, reason := range r.filterReasons(ctx) {
		r.log.Warn("a setting may not do what you expect", "detail", reason.Detail, "advice", reason.Advice)
	}
}
