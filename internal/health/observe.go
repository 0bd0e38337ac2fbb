package health

import (
	"context"
	"slices"

	"outlog/internal/health/rules"
)

// Report collects what the stages report during one health check.
type Report struct {
	reasons         []Reason
	stageFacts      map[string]rules.Facts // The key is the component.
	uncheckedStages []string

	withholdingRuns []string             // paused consumers; see MarkRunWithheld
	ordinaryRuns    []scheduleAtConsumer // see MarkRunsOrdinary
}

// Add reports problems.
func (r *Report) Add(reasons ...Reason) { r.reasons = append(r.reasons, reasons...) }

// SetFacts reports the progress and the backlog of a stage. The caller must also add a reason for
// each cause that follows from these facts.
func (r *Report) SetFacts(component string, facts rules.Facts) {
	if r.stageFacts == nil {
		r.stageFacts = map[string]rules.Facts{}
	}
	r.stageFacts[component] = facts
}

// MarkUnchecked reports that the health of a stage is not known yet. Its incidents stay as they
// are.
func (r *Report) MarkUnchecked(component string) {
	r.uncheckedStages = append(r.uncheckedStages, component)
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
func Gather(ctx context.Context, w *Watch, facts *Facts) []Reason {
	w.mu.Lock()
	reporters := w.reporters
	facts.runError = w.runError
	w.mu.Unlock()

	for _, reporter := range reporters {
		if facts.Database.ReadError != nil {
			break
		}
		facts.Database.ReadError = reporter(ctx, &facts.gathered)
	}

	// After a timeout, a failed read is not the database's fault.
	if ctx.Err() != nil {
		facts.timedOut = true
		facts.Database.ReadError = nil
	}
	return facts.gathered.reasons
}

// isComplete reports whether the check has read everything.
func (f *Facts) isComplete() bool { return !f.timedOut && f.Database.ReadError == nil }

// observation is the input for the rules, together with the reasons that describe it to people.
type observation struct {
	rules.CheckResult
	reasons []Reason // Each has its full level, even if its cause is not visible yet.
}

// observe finds the problems in what a health check has read. It returns them both as input for the
// rules, which decide on incidents, and as reasons for people. otherReasons come from other
// packages, and state is the state of the rules before this check.
func (f *Facts) observe(otherReasons []Reason, state rules.State) observation {
	var report Report
	writesFail := f.reportStorage(&report)
	f.reportProcess(&report, state)

	// If the node has stopped with an error, its other stages are not at fault.
	if f.isComplete() && f.runError == nil {
		f.reportRelays(&report)
		f.reportPruning(&report)
		for i := range f.Consumers {
			f.Consumers[i].addToReport(&report, f, state, writesFail)
		}
		report.Add(otherReasons...)
	}

	result := rules.CheckResult{
		At:       f.Now.UTC(),
		Complete: f.isComplete() && !writesFail && !f.Stopped,
		Stages:   f.collectStageFacts(&report, writesFail),
	}
	return observation{CheckResult: result, reasons: report.reasons}
}

// collectStageFacts builds the rules' input for each stage, such as a target or the disk: its
// counts, and the causes of its reported problems. It merges report with f.gathered, which other
// packages have reported. A stage that could not be checked is nil, so that it keeps its incidents.
func (f *Facts) collectStageFacts(report *Report, writesFail bool) map[string]*rules.Facts {
	stages := map[string]*rules.Facts{}
	for stage, facts := range report.stageFacts {
		stages[stage] = &facts
	}
	for stage, facts := range f.gathered.stageFacts {
		stages[stage] = &facts
	}
	for _, stage := range alwaysCheckedStages {
		stages[stage] = &rules.Facts{}
	}

	for _, reason := range report.reasons {
		if stages[reason.Component] == nil {
			stages[reason.Component] = &rules.Facts{}
		}
		facts := stages[reason.Component]
		facts.Faults = append(facts.Faults, reason.cause())
	}

	for _, stage := range slices.Concat(report.uncheckedStages, f.gathered.uncheckedStages) {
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
	if slices.Contains(alwaysCheckedStages, stage) {
		return true
	}

	isBlockedByBudget := f.Disk.BudgetExhausted != "" && appendsEvents(stage)
	return f.isComplete() && !writesFail && !isBlockedByBudget
}

// alwaysCheckedStages are the storage and the process. Their state is in memory, so it is known
// even if the database cannot be read.
var alwaysCheckedStages = []string{DatabaseStage, DiskStage, ProcessStage}

// appendsEvents reports whether a stage brings events into the log.
func appendsEvents(component string) bool {
	kind, _ := SplitStage(component)
	return kind == SourceStage || kind == TableStage || kind == LinkStage || kind == ScheduleStage
}
