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

// crashAlarmTime bounds how long the alarm about a crash loop delays the exit. It has to wait for a check.
const crashAlarmTime = 4 * rules.CheckInterval

// serveApplication runs the service until the application has ended, and its last events are delivered.
func (r *Runner) serveApplication(ctx context.Context, o service.Options) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	a, ready := r.o.Application, o.Ready
	o.Listen = a.listener
	o.Continues = func() bool { return a.running.Err() == nil }
	o.Ready = func(address string) error {
		err := ready(address)
		if err == nil {
			a.serviceIsReady()
		}
		return err
	}
	o.Tasks = append(o.Tasks, r.recordAwaited, func(ctx context.Context) {
		defer stop()
		importing, stopImport := context.WithCancel(ctx)
		defer stopImport()
		defer context.AfterFunc(a.running, stopImport)()
		r.runSources(importing)
		<-importing.Done()
		if ctx.Err() == nil {
			r.deliverLast(ctx)
			r.noteFailure(ctx)
		}
	})
	return service.Run(ctx, r.node, o)
}

// noteFailure counts an application that has failed by itself towards a crash loop. Such starts may all be
// shorter than a health check, so one of them stays for the alarm.
func (r *Runner) noteFailure(ctx context.Context) {
	a := r.o.Application
	if a.result == nil || a.unasked.Err() != nil {
		return
	}
	health.MarkApplicationFailed(r.node.Watch())
	ctx, cancel := context.WithTimeout(ctx, crashAlarmTime)
	defer cancel()
	defer context.AfterFunc(a.unasked, cancel)()
	for r.currentConfig().Notify != nil && health.IsCrashAlarmPending(r.node.Watch()) && retry.Sleep(ctx, 100*time.Millisecond) {
	}
}

// deliverLast imports the application's last changes and waits for their deliveries, within
// drain_timeout. The next start does what remains.
func (r *Runner) deliverLast(ctx context.Context) {
	c := r.currentConfig()
	ctx, cancel := context.WithTimeout(ctx, c.DrainTimeout)
	defer cancel()
	r.drainSources(ctx)
	for _, t := range c.Targets {
		for !t.Describe().IsPull && r.isDelivering(ctx, t.Name) {
			dispatch.Flush(ctx, r.node.Store()) // many targets would store their results only after seconds
			retry.Sleep(ctx, 20*time.Millisecond)
		}
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		r.log.Info("drain_timeout is over; the next start delivers the remaining events")
	}
}

// drainSources reads each source once more. The sources log their own trouble.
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

// isDelivering reports whether a target has events that are due, and does not back off. Its receiver
// is often the application, which will not come back.
func (r *Runner) isDelivering(ctx context.Context, name string) bool {
	head, err := r.Head(ctx)
	if err != nil || !r.live(name).PausedSince.IsZero() {
		return false
	}
	db := r.node.Store()
	busy, err := delivery.IsBusy(ctx, private.Reader(db), name, head, db.Now())
	return err == nil && busy
}
