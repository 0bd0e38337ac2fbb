package deliver

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/pull"
	"outlog/internal/engine/dispatch"
)

// This file finds the targets of a Set, for the commands, the console and the HTTP server.

func (s *Set) runner(name string) *targetRunner {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.runners[name]
}

// sortedRunners returns the runners of all targets, including removed ones, sorted by name.
func (s *Set) sortedRunners() (list []*targetRunner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(s.runners)) {
		list = append(list, s.runners[name])
	}
	return list
}

// client returns the client of a configured target, or nil.
func (s *Set) client(name string) *client {
	if runner := s.runner(name); runner != nil {
		return runner.currentClient()
	}
	return nil
}

func (s *Set) clients() (list []*client) {
	for _, runner := range s.sortedRunners() {
		if c := runner.currentClient(); c != nil {
			list = append(list, c)
		}
	}
	return list
}

// Has reports whether a target is configured.
func (s *Set) Has(name string) bool { return s.client(name) != nil }

// Skipped returns how many events a target's `when` expression has skipped in this process.
func (s *Set) Skipped(name string) int64 {
	if runner := s.runner(name); runner != nil {
		return runner.skippedCount.Load()
	}
	return 0
}

// Names returns the names of the configured targets, sorted.
func (s *Set) Names() (names []string) {
	for _, c := range s.clients() {
		names = append(names, c.spec.Name)
	}
	return names
}

// Info describes a configured target. It contains no secret.
type Info struct {
	Name string
	kind.Description
	dispatch.Schedule
	CanTest bool // The target supports SendTest.
}

func (c *client) info() Info {
	d := c.spec.Describe()
	return Info{Name: c.spec.Name, Description: d, Schedule: c.spec.Schedule, CanTest: !d.IsPull && !c.spec.IsJob}
}

// List describes the configured targets, sorted by name.
func (s *Set) List() (list []Info) {
	for _, c := range s.clients() {
		list = append(list, c.info())
	}
	return list
}

// Info describes one target, and reports whether it is configured.
func (s *Set) Info(name string) (Info, bool) {
	if c := s.client(name); c != nil {
		return c.info(), true
	}
	return Info{}, false
}

// Token returns a pull target's own token, or "" if it has none.
func (s *Set) Token(name string) string {
	if c := s.workerClient(name); c != nil {
		return c.spec.Token
	}
	return ""
}

// SendTest sends a test event to a target with its current settings. The event is not stored in
// the log, and the result does not affect the target's health.
func (s *Set) SendTest(ctx context.Context, name string) (dispatch.Result, error) {
	runner := s.runner(name)
	if runner == nil {
		return dispatch.Result{}, errNoTarget(name)
	}
	event, err := NewTestEvent(DefaultTestEventType, nil)
	if err != nil {
		return dispatch.Result{}, err
	}

	c := runner.acquireClient()
	if c == nil {
		return dispatch.Result{}, errNoTarget(name)
	}
	defer runner.releaseClient(c)

	if c.sender.puller() != nil {
		return dispatch.Result{}, errPullTarget(name)
	}
	if c.spec.IsJob {
		return dispatch.Result{}, errJobTarget(name)
	}
	return c.sendUnlogged(ctx, event).Result, nil
}

func errNoTarget(name string) error { return fmt.Errorf("there is no target named %q", name) }

// Routes adds the routes for workers to mux: POST /pull/NAME, and ack, nack, extend and cancel
// below it.
func (s *Set) Routes(mux *http.ServeMux) {
	pull.Routes(mux, func(name string) kind.Puller {
		if c := s.workerClient(name); c != nil {
			return c.sender.puller()
		}
		return nil
	}, s.pullers)
}
