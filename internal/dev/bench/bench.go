package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Options select the scenarios and their size.
type Options struct {
	// Dir is an empty directory for all files. It is required.
	Dir string

	// Size is Smoke, Quick or Full. It is required.
	Size Size

	// Service is the process that the scenarios idle, pending and large start.
	Service Service

	// StartRun starts `outlog run` with the outlog.yaml in dir, from the beginning of its database,
	// and returns when it is ready. The scenarios run, deliveries, quiet, busy, capture and growth use it.
	StartRun func(ctx context.Context, dir string) (Process, error)

	// Only lists the scenarios to run. If it is empty, Size selects them.
	Only []string
}

// Size sets the amount of work in each scenario.
type Size struct {
	rounds         int           // repetitions of each comparison
	appends        int           // orders per round
	backlogEvents  int           // events in a backlog
	pipelineTime   time.Duration // per round
	latencyTime    time.Duration
	idleTime       time.Duration
	quietEvents    int      // events that are measured at one per second
	pendingEvents  int      // events that are waiting when the service starts
	largeLogEvents int      // events in a large log
	capturedRows   []int    // table sizes for the scenario capture
	growthSeconds  int      // the length of each phase of the scenario growth
	growthCounts   []int    // numbers of targets, and of captured tables
	fileCounts     []int    // numbers of application files
	scenarios      []string // the default for Options.Only

	operationEvents  []int // log sizes for the scenario operations
	operationRepeats int   // how often that scenario repeats a single call
}

// These are the available sizes.
var (
	// Smoke is short enough for CI. It only measures the ratios that reveal a clear regression.
	Smoke = Size{
		rounds:        3,
		appends:       6000,
		backlogEvents: 20_000,
		pipelineTime:  2 * time.Second,
		scenarios:     []string{"append", "relay", "consume", "pipeline"},
	}

	// Quick takes minutes instead of half an hour.
	Quick = Size{
		rounds:         3,
		appends:        20_000,
		backlogEvents:  50_000,
		pipelineTime:   5 * time.Second,
		latencyTime:    10 * time.Second,
		idleTime:       10 * time.Second,
		quietEvents:    20,
		pendingEvents:  100_000,
		largeLogEvents: 300_000,
		capturedRows:   []int{10_000, 100_000},
		growthSeconds:  12,
		growthCounts:   []int{1, 10, 100},
		fileCounts:     []int{10, 100},
		scenarios:      Scenarios(),

		operationEvents:  []int{2000, 20_000},
		operationRepeats: 50,
	}

	// Full has the longest rounds, and the largest logs and tables.
	Full = Size{
		rounds:         5,
		appends:        50_000,
		backlogEvents:  100_000,
		pipelineTime:   60 * time.Second,
		latencyTime:    30 * time.Second,
		idleTime:       60 * time.Second,
		quietEvents:    120,
		pendingEvents:  1_000_000,
		largeLogEvents: 10_000_000,
		capturedRows:   []int{10_000, 100_000, 1_000_000},
		growthSeconds:  60,
		growthCounts:   []int{1, 10, 100},
		fileCounts:     []int{10, 100, 1000},
		scenarios:      Scenarios(),

		operationEvents:  []int{10_000, 100_000},
		operationRepeats: 200,
	}
)

// Bench is one run of the selected scenarios.
type Bench struct {
	opts      Options
	size      Size
	scenarios []scenario
	report    Report
	step      func()
}

// scenario is one benchmark.
type scenario struct {
	name  string
	steps int // how often run advances the progress bar
	run   func(ctx context.Context) error
}

// allScenarios lists each scenario with its name, its number of progress steps, and its function.
// Most take one step for each variant in each round.
func (b *Bench) allScenarios() []scenario {
	n := b.size.rounds
	return []scenario{
		{"append", 6 * n, b.benchAppend},
		{"relay", 2 * n, b.benchRelay},
		{"consume", 3 * n, b.benchConsume},
		{"pipeline", 2 * n, b.benchPipeline},
		{"parts", 4 * n, b.benchParts},
		{"disk", 6 * n, b.benchSlowDisk},
		{"latency", 2, b.benchLatency},
		{"backlog", n, b.benchBacklog},
		{"parked", 2 * n, b.benchParked},
		{"effects", 2 * n, b.benchEffects},
		{"run", 1 + 2*n, b.benchRun},
		{"deliveries", 6 * n, b.benchDeliveries},
		{"quiet", 1, b.benchQuiet},
		{"busy", len(busyApplications) * len(busyRates) * n, b.benchBusy},
		{"reminders", 1, b.benchReminders},
		{"capture", 2 * len(b.size.capturedRows), b.benchCapture},
		{"growth", 2 + len(b.size.fileCounts), b.benchGrowth},
		{"operations", len(operations) * len(b.size.operationEvents), b.benchOperations},
		{"idle", 1, b.benchIdle},
		{"pending", 1, b.benchPending},
		{"large", 2, b.benchLarge},
	}
}

// Scenarios returns the names that Options.Only accepts.
func Scenarios() (names []string) {
	for _, s := range (&Bench{}).allScenarios() {
		names = append(names, s.name)
	}
	return names
}

// New prepares a run. It does no I/O.
func New(opts Options) (*Bench, error) {
	b := &Bench{opts: opts, size: opts.Size}
	names := opts.Only
	if len(names) == 0 {
		names = opts.Size.scenarios
	}

	for _, s := range b.allScenarios() {
		if slices.Contains(names, s.name) {
			b.scenarios = append(b.scenarios, s)
		}
	}

	for _, name := range names {
		if !slices.Contains(Scenarios(), name) {
			return nil, fmt.Errorf("no scenario %q; there are %s", name, strings.Join(Scenarios(), ", "))
		}
	}
	return b, nil
}

// Steps returns how often Run will call step.
func (b *Bench) Steps() (n int) {
	for _, s := range b.scenarios {
		n += s.steps
	}
	return n
}

// Run runs the scenarios one after the other.
// It calls step after each part of the work.
func (b *Bench) Run(ctx context.Context, step func()) (Report, error) {
	b.step = step
	var err error
	if b.report.Machine, err = describeMachine(b.opts.Dir); err != nil {
		return b.report, err
	}

	for _, s := range b.scenarios {
		if err := s.run(ctx); err != nil {
			return b.report, fmt.Errorf("%s: %w", s.name, err)
		}
	}
	return b.report, ctx.Err()
}

// addFigures adds a scenario's figures to the report.
func (b *Bench) addFigures(scenario string, figures ...Figure) {
	for _, f := range figures {
		f.Scenario = scenario
		b.report.Figures = append(b.report.Figures, f)
	}
}
