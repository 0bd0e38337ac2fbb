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
	// and returns when it is ready. The scenarios run, deliveries, quiet, capture and growth use it.
	Beside func(ctx context.Context, dir string) (Process, error)

	// Only lists the scenarios to run. If it is empty, Size selects them.
	Only []string
}

// Size sets the amount of work in each scenario.
type Size struct {
	rounds    int           // repetitions of each comparison
	appends   int           // orders per round
	log       int           // events in a backlog
	load      time.Duration // per round
	latency   time.Duration
	idle      time.Duration
	quiet     int      // events that are measured at one per second
	pending   int      // events that are waiting when the service starts
	large     int      // events in a large log
	captured  []int    // table sizes for the scenario capture
	steady    int      // the length of each phase of the scenario growth
	many      []int    // numbers of targets, and of captured tables
	files     []int    // numbers of application files
	scenarios []string // the default for Options.Only
}

// These are the available sizes.
var (
	// Smoke is short enough for CI. It only measures the ratios that reveal a clear regression.
	Smoke = Size{
		rounds:    3,
		appends:   6000,
		log:       20_000,
		load:      2 * time.Second,
		scenarios: []string{"append", "relay", "consume", "pipeline"},
	}

	// Quick takes minutes instead of half an hour.
	Quick = Size{
		rounds:    3,
		appends:   20_000,
		log:       50_000,
		load:      5 * time.Second,
		latency:   10 * time.Second,
		idle:      10 * time.Second,
		quiet:     20,
		pending:   100_000,
		large:     300_000,
		captured:  []int{10_000, 100_000},
		steady:    12,
		many:      []int{1, 10, 100},
		files:     []int{10, 100},
		scenarios: Scenarios(),
	}

	// Full produces the figures in the manual.
	Full = Size{
		rounds:    5,
		appends:   50_000,
		log:       100_000,
		load:      60 * time.Second,
		latency:   30 * time.Second,
		idle:      60 * time.Second,
		quiet:     120,
		pending:   1_000_000,
		large:     10_000_000,
		captured:  []int{10_000, 100_000, 1_000_000},
		steady:    60,
		many:      []int{1, 10, 100},
		files:     []int{10, 100, 1000},
		scenarios: Scenarios(),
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

func (b *Bench) all() []scenario {
	n := b.size.rounds
	return []scenario{
		{"append", 6 * n, b.append},
		{"relay", 2 * n, b.relay},
		{"consume", 3 * n, b.consume},
		{"pipeline", 2 * n, b.pipeline},
		{"parts", 4 * n, b.parts},
		{"disk", 6 * n, b.slowDisk},
		{"latency", 2, b.latency},
		{"backlog", n, b.backlog},
		{"parked", 2 * n, b.parked},
		{"effects", 2 * n, b.effects},
		{"run", 1 + 2*n, b.beside},
		{"deliveries", 6 * n, b.deliveries},
		{"quiet", 1, b.quiet},
		{"capture", 2 * len(b.size.captured), b.capture},
		{"growth", 2 + len(b.size.files), b.growth},
		{"idle", 1, b.idle},
		{"pending", 1, b.pending},
		{"large", 2, b.large},
	}
}

// Scenarios returns the names that Options.Only accepts.
func Scenarios() (names []string) {
	for _, s := range (&Bench{}).all() {
		names = append(names, s.name)
	}
	return names
}

// New prepares a run. It does no I/O.
func New(o Options) (*Bench, error) {
	b := &Bench{opts: o, size: o.Size}
	names := o.Only
	if len(names) == 0 {
		names = o.Size.scenarios
	}

	for _, s := range b.all() {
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
	if b.report.Machine, err = machine(b.opts.Dir); err != nil {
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
func (b *Bench) found(scenario string, figures ...Figure) {
	for _, f := range figures {
		f.Scenario = scenario
		b.report.Figures = append(b.report.Figures, f)
	}
}
