package run

import (
	"context"
	"errors"
	"sync"
	"time"

	"outlog/internal/base/private"
	"outlog/internal/base/retry"
	"outlog/internal/engine/dispatch"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
	"outlog/internal/service"
)

// crashAlarmTimeout limits how long the alarm about a crash loop delays the exit. The alarm is only
// sent after a health check.
const crashAlarmTime = 4 * rules.CheckInterval

// serveApplication runs the service until the child has exited and its last events are delivered.
func (r *Runner) serveApplication(ctx context.Context, o service.Options) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()

	a, ready := r.o.Application, o.Ready
	o.Listen = a.listener
	o.Continues = func() bool { return a.running.Err() == nil }
	o.Ready = func(address string) error {
		if err := ready(address); err != nil {
			return err
		}
		a.serviceIsReady()
		return nil
	}

	o.Tasks = append(o.Tasks, r.recordAwaited, func(ctx context.Context) {
		defer stop()
		r.importUntilChildExits(ctx)
	})
	return service.Run(ctx, r.node, o)
}

// importUntilChildExits runs the sources until ctx ends or the child exits. If the child has
// exited, it then delivers the child's last events.
func (r *Runner) importUntilChildExits(ctx context.Context) {
	importCtx, stopImport := context.WithCancel(ctx)
	defer stopImport()
	unregister := context.AfterFunc(r.o.Application.running, stopImport)
	defer unregister()

	r.runSources(importCtx)
	<-importCtx.Done() // Without any source, runSources returns at once.

	if ctx.Err() == nil {
		r.deliverLast(ctx)
		r.noteFailure(ctx)
	}
}

// recordChildCrash counts a child that has failed without a stop signal towards a crash loop. In a
// crash loop, every run may end before its first health check. So if an alarm is due,
// recordChildCrash keeps this run alive until the alarm has been sent.
func (r *Runner) noteFailure(ctx context.Context) {
	a := r.o.Application
	hasCrashed := a.result != nil && a.unasked.Err() == nil
	if !hasCrashed {
		return
	}
	health.MarkApplicationFailed(r.node.Watch())

	ctx, cancel := context.WithTimeout(ctx, crashAlarmTime)
	defer cancel()
	unregister := context.AfterFunc(a.unasked, cancel)
	defer unregister()

	for r.currentConfig().Notify != nil && health.IsCrashAlarmPending(r.node.Watch()) {
		if !retry.Sleep(ctx, 100*time.Millisecond) {
			return
		}
	}
}

// deliverFinalEvents imports the application's last changes, and waits up to drain_timeout for
// their delivery. The next start delivers the rest.
func (r *Runner) deliverLast(ctx context.Context) {
	c := r.currentConfig()
	ctx, cancel := context.WithTimeout(ctx, c.DrainTimeout)
	defer cancel()

	r.drainSources(ctx)
	for _, t := range c.Targets {
		for !t.Describe().IsPull && r.isDelivering(ctx, t.Name) {
			// With many targets, the results would otherwise be stored only after seconds.
			dispatch.Flush(ctx, r.node.Store())
			retry.Sleep(ctx, 20*time.Millisecond)
		}
	}

	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		r.log.Info("drain_timeout is over; the next start delivers the remaining events")
	}
}

// drainSources reads each source one last time. The sources log their own errors.
func (r *Runner) drainSources(ctx context.Context) {
	var draining sync.WaitGroup
	for _, in := range r.intakes {
		draining.Go(func() { _ = in.Drain(ctx) })
	}
	for _, c := range r.captures {
		draining.Go(func() { _, _ = c.Drain(ctx) })
	}
	draining.Go(func() { _ = r.drainTenants(ctx) })
	draining.Wait()
}

// isDelivering reports whether a target has due events and is not backing off. A target that backs
// off is not worth waiting for, because its receiver is often the application that has just exited.
func (r *Runner) isDelivering(ctx context.Context, name string) bool {
	head, err := r.Head(ctx)
	if err != nil {
		return false
	}
	isBackingOff := !r.live(name).PausedSince.IsZero()
	if isBackingOff {
		return false
	}

	db := r.node.Store()
	busy, err := delivery.IsBusy(ctx, private.Reader(db), name, head, db.Now())
	if err != nil {
		return false
	}
	return busy
}
