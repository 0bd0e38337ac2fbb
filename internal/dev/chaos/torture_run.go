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
	// backWithin is how long the service may take to accept orders after a fault.
	backWithin = 30 * time.Second

	// rssLimit is the most resident memory that the service may ever use.
	rssLimit = 512 << 20
)

// faultInjector injects faults into a service under load.
type faultInjector struct {
	seed       uint64
	dir        string
	copies     string // holds the backups of the database and the stream
	server     *Server
	load       *tortureLoad
	log        *slog.Logger
	memory     atomic.Int64
	disk       fullDisk
	impossible []string // the faults that this system cannot inject, each with the reason

	counts     map[string]int // injected faults, by kind
	recoveries []time.Duration
	restores   []restore
	lastCopy   *restore // It describes the database in backupDir.
}

func newTorment(seed uint64, dir, copies string, log *slog.Logger) *faultInjector {
	server := NewServer(dir, keepInbox)
	t := &faultInjector{
		seed:   seed,
		dir:    dir,
		copies: copies,
		server: server,
		log:    log,
		counts: map[string]int{},
		load:   &tortureLoad{client: newClient(server), seed: seed},
	}

	for _, k := range faultKinds {
		t.counts[k.name] = 0
		if k.impossible == nil {
			continue
		}
		if err := k.impossible(); err != nil {
			t.impossible = append(t.impossible, fmt.Sprintf("%s: %v", k.name, err))
		}
	}
	return t
}

func (t *faultInjector) stream() string   { return filepath.Join(t.dir, "jetstream") }
func (t *faultInjector) database() string { return node.DatabasePath(t.dir) }

// run injects faults under load for the given duration. It ends with a kill and a restart, so
// that the service has checked all its files before the audit.
func (t *faultInjector) run(ctx context.Context, long time.Duration, bar terminal.Progress) error {
	defer bar.Finish()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer t.disk.release(t)
	go t.watchMemory(ctx, cancel)

	stop := make(chan struct{})
	loaded := make(chan error, 1)
	go func() {
		err := t.load.run(ctx, stop)
		if err != nil {
			cancel(err)
		}
		loaded <- err
	}()

	err := t.injectFaults(ctx, long, bar)
	if err != nil {
		cancel(err)
	}
	close(stop)
	loadErr := <-loaded

	cause := context.Cause(ctx)
	if errors.Is(loadErr, cause) {
		return cause // Do not report the same error twice.
	}
	return errors.Join(cause, loadErr)
}

// watchMemory polls the service's peak memory until ctx ends, and calls abort if it exceeds
// rssLimit. One flipped bit in a file must not make the service exhaust the machine's memory.
func (t *faultInjector) watchMemory(ctx context.Context, giveUp func(error)) {
	for retry.Sleep(ctx, 50*time.Millisecond) {
		p, _ := t.server.current()
		if p == nil {
			continue
		}

		now, _ := platform.FootprintOf(p.cmd.Process.Pid) // It is zero if the process has just exited.
		t.memory.Store(max(t.memory.Load(), now.Peak))
		if now.Peak > rssLimit {
			giveUp(fmt.Errorf("the service has taken %d MiB of memory, more than %d", now.Peak>>20, rssLimit>>20))
			return
		}
	}
}

// injectFaults follows the schedule for the given duration. It advances bar once for each second.
func (t *faultInjector) injectFaults(ctx context.Context, long time.Duration, bar terminal.Progress) error {
	began := time.Now()
	shown := 0
	s := newSchedule(t.seed)
	for {
		elapsedSeconds := int(min(time.Since(began), long) / time.Second)
		for ; shown < elapsedSeconds; shown++ {
			bar.Add()
		}

		step := s.next()
		if time.Since(began)+step.pause > long {
			return t.inject(ctx, step.last())
		}
		if !retry.Sleep(ctx, step.pause) {
			return context.Cause(ctx)
		}
		if err := t.inject(ctx, step); err != nil {
			return err
		}
	}
}

// inject injects one fault, and waits until orders are accepted again. It skips unsupported
// faults.
func (t *faultInjector) inject(ctx context.Context, s step) error {
	if s.kind.impossible != nil && s.kind.impossible() != nil {
		return nil
	}

	t.log.Info("fault", "kind", s.kind.name, "step", s.number)
	err := s.kind.do(t, ctx, s.random)
	if errors.Is(err, errors.ErrUnsupported) { // The file system does not support the fault.
		t.log.Warn("left out", "kind", s.kind.name, "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("step %d, %s: %w", s.number, s.kind.name, err)
	}
	t.counts[s.kind.name]++

	took, err := t.awaitOrder(ctx)
	if err != nil {
		return fmt.Errorf("after step %d, %s: %w", s.number, s.kind.name, err)
	}
	t.recoveries = append(t.recoveries, took)
	t.log.Info("orders are accepted", "after", took, "accepted", t.load.accepted.Load())
	return nil
}

// awaitOrder waits until one more order is accepted, and returns how long that took.
func (t *faultInjector) awaitOrder(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	before := t.load.accepted.Load()
	for t.load.accepted.Load() == before {
		if time.Since(began) > backWithin {
			return 0, errors.Join(fmt.Errorf("no order was accepted for %v", backWithin), t.server.trouble())
		}
		if !retry.Sleep(ctx, time.Millisecond) {
			return 0, context.Cause(ctx)
		}
	}
	return time.Since(began), nil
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
		pause:  between(s.random, 0, 800*time.Millisecond),
		random: rand.New(rand.NewPCG(s.seed, 1<<61+uint64(s.number))),
	}
}

// last turns a step into the kill that ends a schedule.
func (s step) last() step {
	s.kind = faultKinds[0]
	return s
}
