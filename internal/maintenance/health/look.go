package health

import (
	"context"
	"slices"

	"outlog/internal/maintenance/health/rules"
)

// Report collects what the stages report during one health check.
type Report struct {
	reasons []Reason
	flows   map[string]rules.Facts // The key is the component.
	untried []string
}

// Add reports problems.
func (r *Report) Add(reasons ...Reason) { r.reasons = append(r.reasons, reasons...) }

// SetFacts reports the progress and the backlog of a stage. The caller must also add a reason for
// each cause that follows from these facts.
func (r *Report) Flow(component string, f rules.Facts) {
	if r.flows == nil {
		r.flows = map[string]rules.Facts{}
	}
	r.flows[component] = f
}

// MarkUnchecked reports that the health of a stage is not known yet. Its incidents stay as they are.
func (r *Report) Untried(component string) {
	r.untried = append(r.untried, component)
}

// Reporter adds the health of one or more stages to a report. It returns an error only if it cannot
// read the log. It must not block.
type Reporter func(ctx context.Context, r *Report) error

// Register adds a reporter to the checks of a watch.
func Register(w *Watch, r Reporter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reporters = append(w.reporters, r)
}

// Gather runs the registered reporters, stores their report in facts, and returns their reasons. It
// stops at the first read error. ctx must carry the timeout of the whole health check.
func Gather(ctx context.Context, w *Watch, f *Facts) []Reason {
	w.mu.Lock()
	reporters := w.reporters
	f.runError = w.runError
	w.mu.Unlock()

	for _, report := range reporters {
		if f.Database.Unreadable != nil {
			break
		}
		f.Database.Unreadable = report(ctx, &f.report)
	}

	// After a timeout, a failed read is not the database's fault.
	if ctx.Err() != nil {
		f.slow = true
		f.Database.Unreadable = nil
	}
	return f.report.reasons
}

// complete reports whether the check has read everything.
func (f *Facts) complete() bool { return !f.slow && f.Database.Unreadable == nil }

// observation is the input for the rules, together with the reasons that describe it to people.
type sighting struct {
	rules.Look
	reasons []Reason // Each has its full level, even if its cause is not visible yet.
}

// observe turns the facts and the reporters' reasons into an observation. state is the state of the
// rules before this check.
func (f *Facts) sight(others []Reason, s rules.State) sighting {
	var r Report
	writesFail := f.reportStorage(&r)
	f.reportProcess(&r, s)

	// If the node has stopped with an error, its other stages are not at fault.
	if f.complete() && f.runError == nil {
		f.reportRelays(&r)
		f.reportPruning(&r)
		for i := range f.Consumers {
			f.Consumers[i].report(&r, f, s, writesFail)
		}
		r.Add(others...)
	}

	result := rules.Look{
		At:       f.Now.UTC(),
		Complete: f.complete() && !writesFail && !f.Stopped,
		Stages:   f.collectStageFacts(&r, writesFail),
	}
	return sighting{Look: result, reasons: r.reasons}
}

// collectStageFacts merges report with the report of the registered reporters. It returns the facts
// of each stage, or nil for a stage that could not be checked.
func (f *Facts) collectStageFacts(report *Report, writesFail bool) map[string]*rules.Facts {
	stages := map[string]*rules.Facts{}
	for stage, facts := range report.flows {
		stages[stage] = &facts
	}
	for stage, facts := range f.report.flows {
		stages[stage] = &facts
	}
	for _, stage := range ownStages {
		stages[stage] = &rules.Facts{}
	}

	for _, reason := range report.reasons {
		if stages[reason.Component] == nil {
			stages[reason.Component] = &rules.Facts{}
		}
		facts := stages[reason.Component]
		facts.Faults = append(facts.Faults, reason.cause())
	}

	for _, stage := range slices.Concat(report.untried, f.report.untried) {
		stages[stage] = nil
	}
	for stage := range stages {
		if !f.canCheck(stage, writesFail) {
			stages[stage] = nil
		}
	}
	return stages
}

// canCheck reports whether this check can tell the health of a stage. It cannot while the storage
// blocks the stage, so that a storage failure causes only one alarm.
func (f *Facts) canCheck(stage string, writesFail bool) bool {
	if slices.Contains(ownStages, stage) {
		return true
	}

	isBlockedByBudget := f.Disk.Spent != "" && appends(stage)
	return f.complete() && !writesFail && !isBlockedByBudget
}

// alwaysCheckedStages are the storage and the process. Their state is in memory, so it is known even
// if the database cannot be read.
var ownStages = []string{DatabaseStage, DiskStage, ProcessStage}

// appends reports whether a stage brings events into the log.
func appends(component string) bool {
	kind, _ := SplitStage(component)
	return kind == SourceStage || kind == TableStage || kind == LinkStage
}
