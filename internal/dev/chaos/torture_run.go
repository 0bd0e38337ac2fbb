package chaos

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"time"

	"outlog/internal/base/platform"
	"outlog/internal/base/retry"
	"outlog/internal/cli/terminal"
	"outlog/node"
)

const (
	// recoveryTimeout is how long the service may take to accept orders after a fault.
	recoveryTimeout = 30 * time.Second

	// rssLimit is the most resident memory that the service may ever use.
	rssLimit = 512 << 20
)

// faultInjector injects faults into a service under load.
type faultInjector struct {
	seed        uint64
	dir         string
	backupRoot  string // holds the backups of the database and the stream
	server      *Server
	load        *tortureLoad
	log         *slog.Logger
	peakMemory  atomic.Int64
	disk        smallDisk
	unsupported []string // the faults that this system cannot inject, each with the reason

	counts     map[string]int // injected faults, by kind
	recoveries []time.Duration
	restores   []restore
	lastBackup *restore // It describes the database in backupDir.
}

// newFaultInjector prepares a server and its load without starting them, and notes which faults
// this system cannot inject.
func newFaultInjector(seed uint64, dir, backupRoot string, log *slog.Logger) *faultInjector {
	server := NewServer(dir, keepInboxFlag)
	injector := &faultInjector{
		seed:       seed,
		dir:        dir,
		backupRoot: backupRoot,
		server:     server,
		log:        log,
		counts:     map[string]int{},
		load:       &tortureLoad{client: newClient(server), seed: seed},
	}

	for _, kind := range faultKinds {
		injector.counts[kind.name] = 0
		if kind.checkSupported == nil {
			continue
		}
		if err := kind.checkSupported(); err != nil {
			injector.unsupported = append(injector.unsupported, fmt.Sprintf("%s: %v", kind.name, err))
		}
	}
	return injector
}

func (f *faultInjector) streamDir() string    { return filepath.Join(f.dir, "jetstream") }
func (f *faultInjector) databasePath() string { return node.DatabasePath(f.dir) }

// run injects faults under load for the given duration. It ends with a kill and a restart, so
// that the service has checked all its files before the audit.
func (f *faultInjector) run(ctx context.Context, duration time.Duration, bar terminal.Progress) error {
	defer bar.Finish()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer f.disk.release(f)
	go f.watchMemory(ctx, cancel)

	stop := make(chan struct{})
	loadDone := make(chan error, 1)
	go func() {
		err := f.load.run(ctx, stop)
		if err != nil {
			cancel(err)
		}
		loadDone <- err
	}()

	err := f.injectFaults(ctx, duration, bar)
	if err != nil {
		cancel(err)
	}
	close(stop)
	loadErr := <-loadDone

	cause := context.Cause(ctx)
	if errors.Is(loadErr, cause) {
		return cause // Do not report the same error twice.
	}
	return errors.Join(cause, loadErr)
}

// watchMemory polls the service's peak memory until ctx ends, and calls abort if it exceeds
// rssLimit. One flipped bit in a file must not make the service exhaust the machine's memory.
func (f *faultInjector) watchMemory(ctx context.Context, abort func(error)) {
	for retry.Sleep(ctx, 50*time.Millisecond) {
		p, _ := f.server.current()
		if p == nil {
			continue
		}

		footprint, _ := platform.FootprintOf(p.cmd.Process.Pid) // zero if the process has just exited
		f.peakMemory.Store(max(f.peakMemory.Load(), footprint.Peak))
		if footprint.Peak > rssLimit {
			abort(fmt.Errorf("the service has taken %d MiB of memory, more than %d", footprint.Peak>>20, rssLimit>>20))
			return
		}
	}
}

// injectFaults follows the schedule for the given duration. It advances bar once for each second.
func (f *faultInjector) injectFaults(ctx context.Context, duration time.Duration, bar terminal.Progress) error {
	start := time.Now()
	shownSeconds := 0
	schedule := newSchedule(f.seed)
	for {
		elapsedSeconds := int(min(time.Since(start), duration) / time.Second)
		for ; shownSeconds < elapsedSeconds; shownSeconds++ {
			bar.Add()
		}

		step := schedule.next()
		if time.Since(start)+step.pause > duration {
			return f.inject(ctx, step.asFinalKill())
		}
		if !retry.Sleep(ctx, step.pause) {
			return context.Cause(ctx)
		}
		if err := f.inject(ctx, step); err != nil {
			return err
		}
	}
}

// inject injects one fault, and waits until orders are accepted again. It skips unsupported
// faults.
func (f *faultInjector) inject(ctx context.Context, s step) error {
	if s.kind.checkSupported != nil && s.kind.checkSupported() != nil {
		return nil
	}

	f.log.Info("fault", "kind", s.kind.name, "step", s.number)
	err := s.kind.inject(f, ctx, s.random)
	if errors.Is(err, errors.ErrUnsupported) { // The file system does not support the fault.
		f.log.Warn("left out", "kind", s.kind.name, "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("step %d, %s: %w", s.number, s.kind.name, err)
	}
	f.counts[s.kind.name]++

	recoveryTime, err := f.awaitOrder(ctx)
	if err != nil {
		return fmt.Errorf("after step %d, %s: %w", s.number, s.kind.name, err)
	}
	f.recoveries = append(f.recoveries, recoveryTime)
	f.log.Info("orders are accepted", "after", recoveryTime, "accepted", f.load.accepted.Load())
	return nil
}

// awaitOrder waits until one more order is accepted, and returns how long that took.
func (f *faultInjector) awaitOrder(ctx context.Context) (time.Duration, error) {
	start := time.Now()
	acceptedBefore := f.load.accepted.Load()
	for f.load.accepted.Load() == acceptedBefore {
		if time.Since(start) > recoveryTimeout {
			return 0, errors.Join(fmt.Errorf("no order was accepted for %v", recoveryTimeout), f.server.stderrAsError())
		}
		if !retry.Sleep(ctx, time.Millisecond) {
			return 0, context.Cause(ctx)
		}
	}
	return time.Since(start), nil
}

// schedule is a sequence of faults that depends on nothing but the seed.
type schedule struct {
	seed   uint64
	random *rand.Rand
	number int
	deck   []faultKind
}

// step is one fault of a schedule.
type step struct {
	number int
	kind   faultKind
	pause  time.Duration // the wait before the fault
	random *rand.Rand    // It decides the details of the fault.
}

func newSchedule(seed uint64) *schedule {
	return &schedule{seed: seed, random: rand.New(rand.NewPCG(seed, 1<<62))}
}

// next returns the next step. It draws from a shuffled deck, so that every kind of fault occurs
// once before any kind repeats.
func (s *schedule) next() step {
	if len(s.deck) == 0 {
		s.deck = append(s.deck, faultKinds...)
		s.random.Shuffle(len(s.deck), func(i, j int) { s.deck[i], s.deck[j] = s.deck[j], s.deck[i] })
	}

	kind := s.deck[0]
	s.deck = s.deck[1:]
	s.number++
	return step{
		number: s.number,
		kind:   kind,
		pause:  randomDuration(s.random, 0, 800*time.Millisecond),
		random: rand.New(rand.NewPCG(s.seed, 1<<61+uint64(s.number))),
	}
}

// asFinalKill turns a step into the kill that ends a schedule.
func (s step) asFinalKill() step {
	s.kind = faultKinds[0]
	return s
}
