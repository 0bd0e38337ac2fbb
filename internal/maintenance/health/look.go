package health

import (
	"context"
	"slices"

	"outlog/internal/maintenance/health/rules"
)

// Report is what stages say about themselves at a check.
type Report struct {
	reasons []Reason
	flows   map[string]rules.Facts // by component
	untried []string
}

// Add reports trouble.
func (r *Report) Add(reasons ...Reason) { r.reasons = append(r.reasons, reasons...) }

// Flow reports how the work of a stage is going. The stage also adds a reason for each cause of the facts.
func (r *Report) Flow(component string, f rules.Facts) {
	if r.flows == nil {
		r.flows = map[string]rules.Facts{}
	}
	r.flows[component] = f
}

// Untried reports a stage that does not know yet how it is, so that its incidents stay as they are.
func (r *Report) Untried(component string) { r.untried = append(r.untried, component) }

// Reporter reports on some stages. An error says that it could not read the log. It must not block.
type Reporter func(ctx context.Context, r *Report) error

// Register adds a reporter to the checks of a watch.
func Register(w *Watch, r Reporter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reporters = append(w.reporters, r)
}

// Gather completes the facts of a check with the reports of other stages, and returns their reasons.
// ctx limits the whole check.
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

// sighting is a check as the rules take it, with the words for what it has found.
type sighting struct {
	rules.Look
	reasons []Reason // each at the level that it has once it shows
}

// sight turns facts and the reasons of other stages into a sighting. s gives dates to the words.
//
// Storage and process are always seen, because their state is in memory. No other stage is seen by a
// check that is incomplete, or while the storage blocks it.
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

// ownStages are the storage and the process.
var ownStages = []string{DatabaseStage, DiskStage, ProcessStage}

// appends reports whether a stage brings events into the log.
func appends(component string) bool {
	kind, _ := SplitStage(component)
	return kind == SourceStage || kind == TableStage || kind == LinkStage
}
