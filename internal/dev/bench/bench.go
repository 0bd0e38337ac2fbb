package bench

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Options say what to measure, and how long.
type Options struct {
	// Dir is an empty directory for all that is written. Required.
	Dir string
	// Size is how much is done. Required: one of Smoke, Quick, Full.
	Size Size
	// Service is what the scenarios idle and pending start.
	Service Service
	// Beside starts what the scenarios run, deliveries, quiet, capture and growth measure: `outlog run` with the
	// outlog.yaml in a directory, from the beginning of its database. It returns when that is ready.
	Beside func(ctx context.Context, dir string) (Process, error)
	// Only are the scenarios to run. Empty: those of the size.
	Only []string
}

// Size is how much the scenarios do.
type Size struct {
	rounds    int           // of each comparison
	appends   int           // orders per round
	log       int           // events in a log that is drained
	load      time.Duration // of the pipeline, per round
	latency   time.Duration // of the open loop
	idle      time.Duration // that an idle service is watched
	quiet     int           // events that are measured at one a second
	pending   int           // events when the service starts
	large     int           // events in a long log
	captured  []int         // rows of each captured table
	steady    int           // seconds of each measurement of growth
	many      []int         // numbers of targets, and of captured tables
	files     []int         // numbers of files
	scenarios []string      // to run
}

// What can be measured.
var (
	// Smoke is what a build can afford: the ratios that show a clear drop.
	Smoke = Size{rounds: 3, appends: 6000, log: 20_000, load: 2 * time.Second, scenarios: []string{"append", "relay", "consume", "pipeline"}}
	// Quick takes minutes instead of half an hour.
	Quick = Size{rounds: 3, appends: 20_000, log: 50_000, load: 5 * time.Second, latency: 10 * time.Second, idle: 10 * time.Second, quiet: 20, pending: 100_000, large: 300_000,
		captured: []int{10_000, 100_000}, steady: 12, many: []int{1, 10, 100}, files: []int{10, 100}, scenarios: Scenarios()}
	// Full is what the documented figures come from.
	Full = Size{rounds: 5, appends: 50_000, log: 100_000, load: 60 * time.Second,
		latency: 30 * time.Second, idle: 60 * time.Second, quiet: 120, pending: 1_000_000, large: 10_000_000,
		captured: []int{10_000, 100_000, 1_000_000}, steady: 60, many: []int{1, 10, 100}, files: []int{10, 100, 1000}, scenarios: Scenarios()}
)

// Bench is a run.
type Bench struct {
	opts      Options
	size      Size
	scenarios []scenario
	report    Report
	step      func()
}

// scenario is one question.
type scenario struct {
	name  string
	steps int // of the progress bar
	run   func(ctx context.Context) error
}

// all are the scenarios there are.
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

// Scenarios are the names for Options.Only.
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

// Steps is how often Run calls step.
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

// found adds figures to the report.
func (b *Bench) found(scenario string, figures ...Figure) {
	for _, f := range figures {
		f.Scenario = scenario
		b.report.Figures = append(b.report.Figures, f)
	}
}
