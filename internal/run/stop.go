package run

import (
	"cmp"
	"context"
	"errors"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/deliver"
	"outlog/internal/run/child"
)

// A stop begins with a wait for the commands of schedules. Everything else keeps working meanwhile, but no further
// command begins. Package service has the steps after that.

// The reasons for which a stop ends a job. They are stored with its run.
var (
	errDrainTimeout   = errors.New("drain_timeout is over")
	errRepeatedSignal = errors.New("it got a second signal to stop")
	errChildCrashed   = errors.New("the application has crashed")
)

// untilJobsEnd returns a context that ends once stopRequested has ended, and the running jobs have ended too. It sets
// Set.IsStopping, so call it before the node runs.
func (r *Runner) untilJobsEnd(stopRequested context.Context) (_ context.Context, release func()) {
	r.targets.IsStopping = func() bool { return stopRequested.Err() != nil }

	ctx, cancel := context.WithCancelCause(context.WithoutCancel(stopRequested))
	unregister := context.AfterFunc(stopRequested, func() {
		r.awaitJobs(ctx)
		cancel(context.Cause(stopRequested))
	})
	return ctx, func() {
		unregister()
		cancel(nil)
	}
}

// awaitJobs returns when the running jobs have ended. It stops those whose time is over.
func (r *Runner) awaitJobs(ctx context.Context) {
	jobs := r.targets.RunningJobs()
	if len(jobs) == 0 {
		return
	}

	ctx, endWait := context.WithCancelCause(ctx)
	defer endWait(nil)
	if r.opts.OnRepeatedStop != nil {
		unregister := r.opts.OnRepeatedStop(func() { endWait(errRepeatedSignal) })
		defer unregister()
	}

	limit, reason := r.timeForJobs()
	r.log.Info("the stop waits for running jobs", "schedules", jobNames(jobs), "limit", limit,
		"advice", "drain_timeout sets this limit, and a second Ctrl-C ends the wait")
	go func() {
		retry.Sleep(ctx, limit)
		r.awaitChildExit(ctx) // While the application stops, the wait costs nothing.
		endWait(reason)
	}()

	for _, job := range jobs {
		context.AfterFunc(ctx, func() { job.Stop(context.Cause(ctx)) })
	}
	for _, job := range jobs {
		<-job.Done
	}
}

// timeForJobs returns how long a stop that begins now waits for jobs, and why it then ends them.
func (r *Runner) timeForJobs() (limit time.Duration, reason error) {
	limit = cmp.Or(r.currentConfig().JobDrainTimeout, r.node.DrainTimeout())
	if app := r.opts.Application; app != nil && app.hasCrashed() {
		return min(limit, child.CrashTimeout), errChildCrashed
	}
	return limit, errDrainTimeout
}

// awaitWorkers waits for the results of the jobs that workers hold. It follows the wait for the schedules' commands,
// during which workers still get jobs.
func (r *Runner) awaitWorkers(ctx context.Context) {
	limit, _ := r.timeForJobs()
	r.targets.AwaitWorkers(ctx, limit)
}

// awaitChildExit waits for the application, if outlog has one.
func (r *Runner) awaitChildExit(ctx context.Context) {
	if app := r.opts.Application; app != nil {
		select {
		case <-app.untilChildExit.Done():
		case <-ctx.Done():
		}
	}
}

func jobNames(jobs []*deliver.Job) (names []string) {
	for _, job := range jobs {
		names = append(names, job.Name)
	}
	return names
}
