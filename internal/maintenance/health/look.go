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
		if f.Database.Unreadable == nil {
			f.Database.Unreadable = report(ctx, &f.report)
		}
	}
	if ctx.Err() != nil {
		f.slow, f.Database.Unreadable = true, nil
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
	if f.complete() && f.runError == nil { // the stages of a stopped node are not at fault
		f.reportRelays(&r)
		f.reportPruning(&r)
		for i := range f.Consumers {
			f.Consumers[i].report(&r, f, s, writesFail)
		}
		r.Add(others...)
	}
	look := rules.Look{At: f.Now.UTC(), Complete: f.complete() && !writesFail && !f.Stopped, Stages: map[string]*rules.Facts{}}
	for _, flows := range []map[string]rules.Facts{r.flows, f.report.flows} {
		for stage, facts := range flows {
			look.Stages[stage] = &facts
		}
	}
	for _, stage := range ownStages {
		look.Stages[stage] = &rules.Facts{}
	}
	for _, reason := range r.reasons {
		if look.Stages[reason.Component] == nil {
			look.Stages[reason.Component] = &rules.Facts{}
		}
		facts := look.Stages[reason.Component]
		facts.Faults = append(facts.Faults, reason.cause())
	}
	for _, stage := range slices.Concat(r.untried, f.report.untried) {
		look.Stages[stage] = nil
	}
	for stage := range look.Stages {
		cutOff := writesFail || !f.complete() || (f.Disk.Spent != "" && appends(stage))
		if cutOff && !slices.Contains(ownStages, stage) {
			look.Stages[stage] = nil
		}
	}
	return sighting{look, r.reasons}
}

// alwaysCheckedStages are the storage and the process. Their state is in memory, so it is known even
// if the database cannot be read.
var ownStages = []string{DatabaseStage, DiskStage, ProcessStage}

// appends reports whether a stage brings events into the log.
func appends(component string) bool {
	kind, _ := SplitStage(component)
	return kind == SourceStage || kind == TableStage || kind == LinkStage
}
