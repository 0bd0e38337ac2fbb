package run

import (
	"context"
	"errors"
	"sync"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/engine/dispatch"
	"outlog/internal/service"
	"outlog/internal/service/child"
	"outlog/internal/upkeep/delivery"
)

// migrationTime is how long a child may take to create its file or its tables. After that, a
// mistake in the settings is the more likely cause.
const migrationTime = 5 * time.Minute

const expectedAdvice = "outlog waits for the application's migrations"

// runWithChild runs the service for as long as the application runs. Once that has started, the end
// of ctx stops only the application.
func (r *Runner) runWithChild(ctx context.Context, o service.Options) error {
	serving, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	detach := context.AfterFunc(ctx, stop)
	defer detach()
	listening := make(chan string, 1)
	ready := o.Ready
	o.Ready = func(address string) error {
		err := ready(address)
		if err == nil && detach() {
			listening <- address
		}
		return err
	}
	var result error
	o.Tasks = append(o.Tasks, func(serving context.Context) {
		defer stop()
		importing, stopImport := context.WithCancel(serving)
		var sources sync.WaitGroup
		sources.Go(func() { r.runSources(importing) })
		select {
		case address := <-listening:
			result = r.runChild(ctx, serving, address)
		case <-serving.Done():
		}
		stopImport()
		sources.Wait()
		if serving.Err() == nil {
			r.deliverLast(serving)
		}
	})
	if err := service.Run(serving, r.node, o); err != nil {
		return err
	}
	return result
}

// runChild runs the application, and stops it when either context ends.
func (r *Runner) runChild(ctx, serving context.Context, address string) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	release := context.AfterFunc(serving, stop)
	defer release()
	err := child.Command{Args: r.o.Child, Env: []string{"OUTLOG_URL=http://" + address}, Grace: r.currentConfig().DrainTimeout}.Run(ctx)
	status, failed := errors.AsType[child.ExitError](err)
	if status == child.Killed && ctx.Err() != nil {
		r.log.Warn("the application was killed during its stop", "advice", "raise drain_timeout if it needs more time")
	} else if failed || err == nil {
		r.log.Info("the application has ended", "status", int(status))
	}
	return err
}

// deliverLast imports the application's last changes and waits for their deliveries, within
// drain_timeout. The next start does what remains.
func (r *Runner) deliverLast(ctx context.Context) {
	c := r.currentConfig()
	ctx, cancel := context.WithTimeout(ctx, c.DrainTimeout)
	defer cancel()
	r.drainSources(ctx)
	for _, t := range c.Targets {
		for !t.Describe().Pulled && r.isDelivering(ctx, t.Name) {
			dispatch.Flush(ctx, r.node.Store()) // many targets would store their results only after seconds
			retry.Pause(ctx, 20*time.Millisecond)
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
	busy, err := delivery.IsBusy(ctx, db.Reader(), name, head, db.Now())
	return err == nil && busy
}
