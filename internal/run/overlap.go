package run

import (
	"context"
	"os"
	"slices"
	"time"

	"outlog/internal/base/datadir"
	"outlog/internal/base/logrow"
	"outlog/internal/base/typepattern"
	"outlog/internal/engine/consumerstate"
)

// During a rolling deployment, two releases of an application overlap. The old outlog still owns
// the log, and handles the new application's events with the old settings. The new outlog waits for
// the data directory.
//
// A target or an event type that only the new release has would miss those events. So the new
// outlog records when it began to wait, and catches up from that time when it takes over.

// overlapTimes maps a target's name and one of its type patterns to the time at which a waiting
// outlog first had that pattern in its configuration.
type overlapTimes map[string]map[string]time.Time

func overlapPath(dir string) string { return datadir.Overlap.In(dir) }

// add records since when a target has had a type pattern, unless an earlier or equal time is
// recorded. It reports whether it has changed anything.
func (o overlapTimes) add(target, pattern string, since time.Time) bool {
	if recordedAt, ok := o[target][pattern]; ok && !recordedAt.After(since) {
		return false
	}

	if o[target] == nil {
		o[target] = map[string]time.Time{}
	}
	o[target][pattern] = since
	return true
}

// merge adds all times of other, and reports whether that has changed anything.
func (o overlapTimes) merge(other overlapTimes) (changed bool) {
	for target, patterns := range other {
		for pattern, since := range patterns {
			if o.add(target, pattern, since) {
				changed = true
			}
		}
	}
	return changed
}

func readOverlap(dir string) overlapTimes {
	var stored overlapTimes
	_ = readJSON(overlapPath(dir), &stored) // Usually there is none.
	if stored == nil {
		return overlapTimes{}
	}
	return stored
}

// OverlapTimes returns, by target name and type pattern, when each pattern first appeared in the configuration of
// an outlog that waits to take over dir, as in a rolling deployment. See deliver.Spec.WantedSince.
func OverlapTimes(dir string) map[string]map[string]time.Time { return readOverlap(dir) }

// typePatterns returns a target's `types`, or "*" if the target receives all types.
func typePatterns(t Target) []string {
	if len(t.Types) == 0 {
		return []string{"*"}
	}
	return t.Types
}

// recordOverlap notes since when each target has wanted each of its type patterns, while this
// outlog waits to take over the log. After the takeover, new targets and types catch up from those
// times. The times are also saved to a file, so that they survive a restart of the container.
func (a *Application) recordOverlap(targets []Target) {
	if a.overlap == nil {
		a.overlap = overlapTimes{}
	}
	now := time.Now()
	for _, target := range targets {
		for _, pattern := range typePatterns(target) {
			a.overlap.add(target.Name, pattern, now)
		}
	}
	if a.restore.pending {
		return // An operator may be restoring the data directory, so do not write to it.
	}

	stored := readOverlap(a.config.Dir)
	if stored.merge(a.overlap) {
		_ = writeJSON(overlapPath(a.config.Dir), stored) // This process has the times too.
	}
}

// endOverlap deletes the times from which new targets catch up after a rolling deployment. Call it
// once each target has its cursor in the log. It warns if a time belongs to a target that this
// configuration lacks, because that target can then no longer catch up.
func (r *Runner) endOverlap() {
	config := r.currentConfig()
	for name, times := range readOverlap(config.Dir) {
		since := Target{WantedSince: times}.FirstWanted()
		if !slices.ContainsFunc(config.Targets, func(target Target) bool { return target.Name == name }) {
			r.log.Warn("an overlapping release had a target that this one lacks; "+
				"if it returns, it may miss the events of the overlap",
				"target", name, "since", since.UTC(), "advice", "once it is back, `outlog targets reset` can send them")
		}
	}

	_ = os.Remove(overlapPath(config.Dir)) // Usually there is none.
	if app := r.opts.Application; app != nil {
		app.overlap = nil
	}
}

// targetsAfterOverlap returns the configured targets, with the times from which new targets and types get the events
// of a rolling deployment.
func (r *Runner) targetsAfterOverlap(ctx context.Context) []Target {
	times := readOverlap(r.currentConfig().Dir)
	if app := r.opts.Application; app != nil {
		times.merge(app.overlap)
	}

	targets := slices.Clone(r.currentConfig().Targets)
	for i := range targets {
		targets[i].WantedSince = times[targets[i].Name]
		r.warnOfPrunedOverlap(ctx, targets[i])
	}
	return targets
}

// warnOfPrunedOverlap warns if retention has deleted events with which a new target or type would catch up.
func (r *Runner) warnOfPrunedOverlap(ctx context.Context, target Target) {
	if len(target.WantedSince) == 0 {
		return
	}

	// The node itself reports an unreadable log.
	stored, _, _ := consumerstate.Read(ctx, r.reader, target.Name)
	row, _ := logrow.Read(ctx, r.reader)
	for pattern, since := range target.WantedSince {
		isNew := !slices.Contains(stored.Types, typepattern.Glob(pattern))
		isPruned := row.PrunedCreatedAt >= since.Truncate(time.Second).UnixMicro() // A row's time may have whole seconds.
		if isNew && isPruned {
			r.log.Warn("retention has deleted events while deployments overlapped, so a new target or type may lack some",
				"target", target.Name)
			return
		}
	}
}
