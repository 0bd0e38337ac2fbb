package deliver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"outlog/internal/base/datadir"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/pull"
	"outlog/internal/deliver/targetfile"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/deploy"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/outbox"
)

// A leased job moves with its route. Its lease moves first, so that the release finds the event unfinished and hands it
// over like any other. The heir's dispatcher then meets the lease, as after a restart.

// leaseMove is the move of some jobs from one target's queue to another's.
type leaseMove struct {
	giver    string
	from, to kind.Puller
	eventIDs []string
}

// leaseMoves has the moves of one release.
type leaseMoves struct {
	set     *Set
	targets []preparedTarget
	list    []leaseMove
	opened  map[string]kind.Puller // the queues that were opened only for this, by target
}

// withMovedLeases gives the leases of the events that a release will move to their new targets, and calls store. After
// an error it gives them back. The givers must not start attempts, and the caller must hold changeMu.
func (s *Set) withMovedLeases(ctx context.Context, targets []preparedTarget, store func() error) error {
	moves := &leaseMoves{set: s, targets: targets, opened: map[string]kind.Puller{}}
	defer moves.closeOpened()

	if err := moves.findAll(ctx); err != nil {
		return err
	}
	err := moves.carryOut(ctx)
	if err == nil {
		err = store()
	}
	if err != nil {
		moves.undo()
		return err
	}

	moves.handOver()
	return nil
}

func (m *leaseMoves) findAll(ctx context.Context) error {
	heirs, err := m.set.node.Releases().Heirs(ctx, membersOf(m.targets))
	if err != nil {
		return nil // The release meets the same error, and says what it means.
	}

	if !m.set.hasApplied {
		if err := m.undoInterrupted(ctx, heirs); err != nil {
			return fmt.Errorf("find the leases of an interrupted move: %w", err)
		}
	}

	for _, giver := range heirs.Givers() {
		if err := m.find(ctx, heirs, giver); err != nil {
			return fmt.Errorf("find the leases of %s: %w", giver, err)
		}
	}
	return nil
}

// undoInterrupted gives back the leases of a move whose release an earlier process has not stored. Their heir may be
// unknown to the log, so this reads all lease files.
func (m *leaseMoves) undoInterrupted(ctx context.Context, heirs deploy.Heirs) error {
	entries, _ := os.ReadDir(m.set.dir) // Without the directory, there are no leases.
	for _, entry := range entries {
		path := filepath.Join(m.set.dir, entry.Name())
		if !strings.HasPrefix(path, datadir.Leases.In(m.set.dir)) {
			continue
		}

		leases, _ := targetfile.ReadLeases(path, nil /* visit */) // Its target reports a file that cannot be read.
		for _, lease := range leases {
			if err := m.undoIfInterrupted(ctx, heirs, lease); err != nil {
				return err
			}
		}
	}
	return nil
}

func (m *leaseMoves) undoIfInterrupted(ctx context.Context, heirs deploy.Heirs, lease targetfile.Lease) error {
	move := lease.Move
	if move == nil {
		return nil
	}
	event, err := outbox.GetFrom(ctx, m.set.reader, lease.EventID)
	if errors.Is(err, outbox.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	if heirs.HadRoute(move.To, event.Type, event.AggregateType) || !heirs.HadRoute(move.From, event.Type, event.AggregateType) {
		return nil
	}

	heir, err := m.queueOf(move.To)
	if err != nil {
		return err
	}
	giver, err := m.queueOf(move.From)
	if err != nil {
		return err
	}
	pull.Move(heir, giver, []string{lease.EventID})
	return nil
}

func (m *leaseMoves) carryOut(ctx context.Context) error {
	for _, move := range m.list {
		m.set.addHeir(move.to)
		pull.Move(move.from, move.to, move.eventIDs)
	}

	for _, move := range m.list {
		if err := m.set.awaitReturned(ctx, move); err != nil {
			return fmt.Errorf("move the leases of %s: %w", move.giver, err)
		}
	}
	return nil
}

// find adds the moves of one giver.
func (m *leaseMoves) find(ctx context.Context, heirs deploy.Heirs, giver string) error {
	if m.existingQueue(giver) == nil && !m.set.hasOpenLeases(giver) {
		return nil
	}
	from, err := m.queueOf(giver)
	if err != nil {
		return err
	}

	idsByHeir := map[string][]string{}
	for _, eventID := range pull.OpenEvents(from) {
		event, err := outbox.GetFrom(ctx, m.set.reader, eventID)
		if errors.Is(err, outbox.ErrNotFound) {
			continue
		}
		if err != nil {
			return err
		}
		if heir := heirs.Of(giver, event.Type, event.AggregateType); heir != "" {
			idsByHeir[heir] = append(idsByHeir[heir], eventID)
		}
	}

	for heir, eventIDs := range idsByHeir {
		to, err := m.queueOf(heir)
		if err != nil {
			return err
		}
		m.list = append(m.list, leaseMove{giver: giver, from: from, to: to, eventIDs: eventIDs})
	}
	return nil
}

// existingQueue returns the queue that has a target's lease file open, or nil.
func (m *leaseMoves) existingQueue(name string) kind.Puller {
	for _, target := range m.targets {
		if puller := target.newClient.sender.puller(); puller != nil && target.runner.env.Name == name {
			return puller
		}
	}
	if runner := m.set.runner(name); runner != nil && runner.leases() != nil {
		return runner.leases()
	}
	return m.opened[name]
}

// queueOf is like existingQueue, but opens the file if necessary.
func (m *leaseMoves) queueOf(name string) (kind.Puller, error) {
	if puller := m.existingQueue(name); puller != nil {
		return puller, nil
	}

	puller, err := openLeases(m.set.newEnv(name))
	if err != nil {
		return nil, err
	}
	m.opened[name] = puller
	return puller, nil
}

// undo gives the leases back, because the release was not stored.
func (m *leaseMoves) undo() {
	for _, move := range m.list {
		pull.Move(move.to, move.from, move.eventIDs)
	}
	m.set.forgetHeirs()
}

// handOver lets the targets keep the queues that were opened for them. Call it before they get their new settings.
func (m *leaseMoves) handOver() {
	for _, target := range m.targets {
		name := target.runner.env.Name
		if puller := m.opened[name]; puller != nil {
			target.runner.inherited.Store(&puller)
			delete(m.opened, name)
		}
	}
}

func (m *leaseMoves) closeOpened() {
	for _, puller := range m.opened {
		puller.Close()
	}
}

// awaitReturned waits until a running giver has stored that the moved events are no longer in flight.
func (s *Set) awaitReturned(ctx context.Context, move leaseMove) error {
	if c := s.node.Consumer(move.giver); c == nil || !c.Engine().IsDispatching() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, maxHaltWait)
	defer cancel()

	isMoved := func(item parked.Item) bool { return slices.Contains(move.eventIDs, item.EventID) }
	for {
		running, err := parked.Queue{Consumer: move.giver}.Running(ctx, s.reader)
		if err == nil && !slices.ContainsFunc(running, isMoved) {
			return nil
		}
		if !retry.Sleep(ctx, renamePollInterval) {
			return errResultsNotStored
		}
	}
}

func (s *Set) hasOpenLeases(name string) bool {
	leases, err := targetfile.ReadLeases(targetfile.Path(s.dir, datadir.Leases, name), nil /* visit */)
	return len(leases) > 0 || err != nil // Opening the file reports the error.
}

func openLeases(env kind.Env) (kind.Puller, error) {
	sender, err := new(pull.Pull).Open(env)
	if err != nil {
		return nil, err
	}
	return sender.(kind.Puller), nil
}

// pullers implements kind.Env.Pullers.
func (s *Set) pullers() (list []kind.Puller) {
	// A queue is among the runners' before it leaves s.heirs.
	s.mu.Lock()
	list = slices.Clone(s.heirs)
	s.mu.Unlock()

	for _, runner := range s.sortedRunners() {
		if puller := runner.leases(); puller != nil {
			list = append(list, puller)
		}
	}
	return list
}

func (s *Set) addHeir(puller kind.Puller) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.heirs = append(s.heirs, puller)
}

func (s *Set) forgetHeirs() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.heirs = nil
}

var errReleaseUnderWay = errors.New("a change of targets is being stored")

// closedEvents implements kind.Env.ClosedEvents. During a move, the tables may not show yet that an heir has an event.
func (s *Set) closedEvents(ctx context.Context, name string, eventIDs []string) ([]string, error) {
	s.mu.Lock()
	isMoving := len(s.heirs) > 0
	s.mu.Unlock()

	isSettled, err := s.node.Releases().IsSettled(ctx)
	if err != nil {
		return nil, err
	}
	if isMoving || !isSettled {
		return nil, errReleaseUnderWay
	}
	return delivery.ClosedAmong(ctx, s.reader, name, eventIDs)
}

// leases returns the queue with the target's leases, or nil if it has none or was removed.
func (t *targetRunner) leases() kind.Puller {
	c := t.currentClient()
	if c == nil {
		return nil
	}
	return t.leasesWith(c)
}

func (t *targetRunner) leasesWith(c *client) kind.Puller {
	if puller := c.sender.puller(); puller != nil {
		return puller
	}
	if inherited := t.inherited.Load(); inherited != nil {
		return *inherited
	}
	return nil
}

// openInherited lets a target without workers wait for the jobs that workers still hold.
func (t *targetRunner) openInherited(c *client) error {
	if c.sender.puller() != nil {
		t.closeInherited()
		return nil
	}
	if t.inherited.Load() != nil || !t.set.hasOpenLeases(t.env.Name) {
		return nil
	}

	puller, err := openLeases(t.env)
	if err != nil {
		return fmt.Errorf("deliver.%s: %w", t.env.Name, err)
	}
	t.inherited.Store(&puller)
	return nil
}

func (t *targetRunner) closeInherited() {
	if inherited := t.inherited.Swap(nil); inherited != nil {
		(*inherited).Close()
	}
}

// awaitInherited returns a worker's result for an event, if the target has inherited its lease.
func (t *targetRunner) awaitInherited(ctx context.Context, c *client, event *dispatch.Event) (_ dispatch.Result, isLeased bool) {
	inherited := t.inherited.Load()
	if inherited == nil {
		return dispatch.Result{}, false
	}

	leased := kind.Event{ID: event.EventID, Attempts: event.Attempts, IsLastAttempt: event.Attempts+1 >= c.spec.MaxAttempts}
	result, isLeased := pull.Await(ctx, *inherited, leased)
	result.EventCount = 1
	return c.sanitize(result), isLeased
}
