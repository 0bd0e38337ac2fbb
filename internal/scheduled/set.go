package scheduled

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"outlog/outbox"
	"outlog/schedule"
	"outlog/store"
)

const (
	// clockInterval is how often the clock is read. Timers notice neither a suspend nor a change of the clock.
	clockInterval = 5 * time.Second

	// retryInterval is how often a run that has to wait is tried again.
	retryInterval = time.Second
)

// Host is what the schedules need of their node.
type Host struct {
	DB     *store.Engine
	Log    *outbox.Engine
	Logger *slog.Logger

	// Owner tells apart the sites and services that began with copies of one log, as SITE/SERVICE. It is part
	// of each run's id.
	Owner string
	// HasOutsideReaders is true if other programs may be the only consumers of the runs.
	HasOutsideReaders bool

	// Admit returns an error if the disk budget refuses new events.
	Admit func(context.Context) error
	// Consumers returns the program's consumers and targets by name, including those that it has stopped.
	Consumers func(run outbox.Event) map[string]Consumer
	// IsFromOtherNode reports whether a site or another service has appended an event.
	IsFromOtherNode func(context.Context, store.Querier, *outbox.Record) (bool, error)
}

// Consumer is what only the program knows about one of its consumers.
type Consumer struct {
	IsActive        bool // It has not been stopped.
	HasRouteForType bool // It has an Apply or Do route for the run, and not just a wildcard.

	// React calls its OnDead for a failing run; see consumer.Engine.ReactToReplacement. It is nil without an OnDead.
	React func(ctx context.Context, tx *store.Tx, storedName, eventID string) error
}

// Set has the schedules of a node. A node without schedules has an empty Set, which only records that.
type Set struct {
	host      *Host
	list      atomic.Pointer[[]*source] // See sources.
	replaced  chan struct{}             // It wakes Run.
	isDropped bool

	holds atomic.Int32 // see Hold

	// lock guards the steps and isPrepared. It is a channel, because testing/synctest cannot wait for a mutex.
	lock       chan struct{}
	isPrepared bool
}

// Open reads the state of the schedules. It writes nothing, so it works on a full disk. Check must have passed.
func Open(ctx context.Context, host Host, schedules []schedule.Options) (*Set, error) {
	s := &Set{host: &host, lock: make(chan struct{}, 1), replaced: make(chan struct{}, 1)}
	sources, err := s.openSources(ctx, schedules)
	if err != nil {
		return nil, err
	}
	s.list.Store(&sources)
	return s, nil
}

func (s *Set) openSources(ctx context.Context, schedules []schedule.Options) (sources []*source, err error) {
	for _, opts := range schedules {
		stored, err := readState(ctx, s.host.DB.Reader(), opts.Name)
		if err != nil {
			return nil, fmt.Errorf("read schedule %s: %w", opts.Name, err)
		}

		src, err := newSource(s.host, opts, stored)
		if err != nil {
			return nil, fmt.Errorf("schedule %s: %w", opts.Name, err)
		}
		sources = append(sources, src)
	}
	return sources, nil
}

func (s *Set) sources() []*source { return *s.list.Load() }

// find returns the source of a schedule, or nil.
func (s *Set) find(name string) *source {
	for _, src := range s.sources() {
		if src.opts.Name == name {
			return src
		}
	}
	return nil
}

// Replace gives a running set other schedules, as a restart would. It first calls changeConsumers, and appends no
// run in between. After an error the schedules are unchanged. Check must have passed.
func (s *Set) Replace(ctx context.Context, schedules []schedule.Options, changeConsumers func() error) error {
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
	case <-ctx.Done():
		return ctx.Err()
	}

	sources, err := s.openSources(ctx, schedules)
	if err != nil {
		return err
	}
	for _, src := range sources {
		if previous := s.find(src.opts.Name); previous != nil {
			src.activeSince = previous.activeSince
		}
	}

	if err := changeConsumers(); err != nil {
		return err
	}
	s.list.Store(&sources)
	s.isPrepared = false
	s.stepLocked(ctx, everySource)

	select {
	case s.replaced <- struct{}{}:
	default:
	}
	return nil
}

// Drop empties the set. Call it before the set is used.
func (s *Set) Drop() {
	s.list.Store(new([]*source))
	s.isDropped = true
}

// Statuses returns the times of each schedule.
func (s *Set) Statuses() (statuses []schedule.Status) {
	for _, src := range s.sources() {
		statuses = append(statuses, src.status())
	}
	return statuses
}

// Run appends the runs as they become due, until ctx ends. The caller has made the first Step.
func (s *Set) Run(ctx context.Context, isWaiting bool) {
	for ctx.Err() == nil {
		var nextStep <-chan time.Time
		if isWaiting || len(s.sources()) > 0 {
			nextStep = time.After(s.pause(isWaiting))
		}

		select {
		case <-ctx.Done():
			return
		case <-nextStep:
		case <-s.replaced:
		}
		isWaiting = s.holds.Load() > 0 || s.Step(ctx)
	}
}

// pause returns the time until the next step.
func (s *Set) pause(isWaiting bool) time.Duration {
	pause := clockInterval
	if isWaiting {
		pause = retryInterval
	}

	now := s.host.DB.Now()
	for _, src := range s.sources() {
		if untilNext := src.status().Next.Sub(now); untilNext > 0 {
			pause = min(pause, untilNext)
		} else if !isWaiting {
			pause = 0 // Its time has come since the last step.
		}
	}
	return max(pause, time.Millisecond)
}

// Hold keeps Run from appending until release is called. Step and StepWaiting still append.
func (s *Set) Hold() (release func()) {
	s.holds.Add(1)
	return func() { s.holds.Add(-1) }
}

// Step appends the runs that are due, and reports whether a run or a write has to wait. Health says why.
func (s *Set) Step(ctx context.Context) (isWaiting bool) { return s.step(ctx, everySource) }

func everySource(*source) bool { return true }

// StepWaiting is Step for only the schedules whose runs have had to wait.
func (s *Set) StepWaiting(ctx context.Context) { s.step(ctx, (*source).isWaiting) }

func (s *Set) step(ctx context.Context, includes func(*source) bool) (isWaiting bool) {
	select {
	case s.lock <- struct{}{}:
		defer func() { <-s.lock }()
	case <-ctx.Done():
		return true
	}
	return s.stepLocked(ctx, includes)
}

func (s *Set) stepLocked(ctx context.Context, includes func(*source) bool) (isWaiting bool) {
	if err := s.prepare(ctx); err != nil {
		for _, src := range s.sources() {
			src.fail(err)
		}
		return true
	}

	for _, src := range s.sources() {
		if includes(src) {
			src.step(ctx)
		}
	}
	return slices.ContainsFunc(s.sources(), (*source).isWaiting)
}

// prepare records which schedules the program has lost, before the first step of the others.
func (s *Set) prepare(ctx context.Context) error {
	if s.isPrepared {
		return nil
	}

	if err := s.recordRemovals(ctx); err != nil {
		return err
	}
	s.isPrepared = true
	s.logMissedTimes(ctx)
	return nil
}

func (s *Set) recordRemovals(ctx context.Context) error {
	var names []string
	for _, src := range s.sources() {
		names = append(names, src.opts.Name)
	}

	needsWrite, err := hasRemoved(ctx, s.host.DB.Reader(), names)
	if err != nil {
		return err
	}
	if !needsWrite {
		return nil
	}
	return s.host.DB.Update(ctx, func(tx *store.Tx) error { return markRemoved(ctx, tx, names) })
}
