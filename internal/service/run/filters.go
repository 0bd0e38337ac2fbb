package run

import (
	"context"
	"slices"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/maintenance/health"
	"outlog/internal/service/check"
	"outlog/node"
)

// This file reports filters, which are a target's types and when, that do not fit the recent events.

const (
	// filtersInterval is how often a running service compares the filters with the log.
	filtersInterval = 10 * time.Second
	// filtersRest is how many times its own duration a scan waits before the next one.
	filtersRest = 50
)

// watchFilters calls scanFilters whenever the log or the configuration has changed. New events
// alone make it use at most 2% of a processor.
func (r *Runner) watchFilters(ctx context.Context) {
	var scanned *Config
	var scannedHead int64
	var rested time.Time
	for more := true; more; more = retry.Sleep(ctx, filtersInterval) {
		r.mu.Lock()
		c := r.config
		r.mu.Unlock()
		head, err := r.Head(ctx) // the node itself reports an unreadable log
		began := time.Now()
		hasNewEvents := head != scannedHead && began.After(rested)
		if err == nil && (c != scanned || hasNewEvents) && r.scanFilters(ctx, c) == nil {
			scanned = c
			scannedHead = head
			rested = time.Now().Add(filtersRest * time.Since(began))
		}
	}
}

// scanFilters updates the warnings about filters. An entry of types that resembles no recent type
// is left to check and doctor: its events may just be rare, and the warning would never end.
func (r *Runner) scanFilters(ctx context.Context, c *Config) error {
	db := r.node.Store()
	unmatched, err := check.FindUnmatched(ctx, db, c.Targets)
	if err != nil {
		return err
	}
	doubts, err := check.DoubtfulWhens(ctx, db, c.Targets)
	if err != nil {
		return err
	}
	var reasons []node.Reason
	warn := func(detail, advice string) {
		reasons = withReason(reasons, health.SettingSuspicious.Reason(health.SettingsStage, detail, advice))
	}
	for _, u := range unmatched {
		if u.Advice != "" {
			warn(u.Warning, u.Advice)
		}
	}
	for _, doubt := range doubts {
		warn(doubt, "correct the expression and run `outlog reload`; `outlog resend --target NAME --since TIME` can then send the events that it has skipped")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.suspect = reasons
	return nil
}

// filterReasons returns the warnings of the last scan.
func (r *Runner) filterReasons(context.Context) []node.Reason {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.suspect)
}

// logFilters logs the warnings that the health of a running service would have.
func (r *Runner) logFilters(ctx context.Context) {
	_ = r.scanFilters(ctx, r.config) // the node itself reports an unreadable log
	for _, reason := range r.filterReasons(ctx) {
		r.log.Warn("a setting may not do what you expect", "detail", reason.Detail, "advice", reason.Advice)
	}
}
