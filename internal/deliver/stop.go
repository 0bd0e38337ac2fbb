package deliver

import (
	"context"
	"maps"
	"slices"

	"outlog/internal/engine/dispatch"
)

// This file lets `outlog run` wait for the commands of schedules before it stops the node.

// Job is a schedule's command that is running.
type Job struct {
	Name string
	// Done is closed when the command has ended.
	Done <-chan struct{}
	// Stop sends SIGTERM to the command. Its run fails with the cause.
	Stop context.CancelCauseFunc
}

// RunningJobs returns the commands of schedules that are running. Once IsStopping reports true, no other one begins.
func (s *Set) RunningJobs() []*Job {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.jobs))
}

// addJob adds a job to RunningJobs until the caller calls finish. Job.Stop ends the returned context.
func (s *Set) addJob(ctx context.Context, name string) (_ context.Context, finish func()) {
	ctx, stop := context.WithCancelCause(ctx)
	done := make(chan struct{})
	job := &Job{Name: name, Done: done, Stop: stop}

	s.mu.Lock()
	defer s.mu.Unlock()
	s.jobs[job] = struct{}{}

	return ctx, func() {
		stop(nil)
		close(done)

		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.jobs, job)
	}
}

// leaveForNextStart halts the target, and returns a result of which nothing is recorded. So the events have neither an
// attempt nor a backoff, and are due at the next start.
func (t *targetRunner) leaveForNextStart() dispatch.Result {
	t.stopNewAttempts()
	return dispatch.Result{Verdict: dispatch.Unsent}
}

// stopNewAttempts makes the dispatcher start no further attempts.
func (t *targetRunner) stopNewAttempts() {
	settings := *t.Settings()
	settings.Stopped = true
	t.setSettings(settings)
}

// sendUntilCutOff is sendSupervised, but gives up when Set.CutOff ends.
func (t *targetRunner) sendUntilCutOff(ctx context.Context, c *client, events []dispatch.Event) dispatch.Result {
	cutOff := t.set.CutOff
	if cutOff == nil {
		return t.sendSupervised(ctx, c, events)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unregister := context.AfterFunc(cutOff, cancel)
	defer unregister()

	result := t.sendSupervised(ctx, c, events)
	if cutOff.Err() != nil && !result.OK() && !result.CountsAtShutdown {
		return t.leaveForNextStart()
	}
	return result
}
