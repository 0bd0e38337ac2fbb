package consumer

import (
	"cmp"
	"context"
	"errors"
	"math"

	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/timers"
	"outlog/outbox"
	"outlog/store"
)

// This file finds the stored events that a consumer's routes cannot read, before their handlers would get them.

// TryReading returns why the route for an event, or its OnDead, could not convert or decode it. It calls the upcasters,
// and no handler. err is an error of the database.
// isNewer is true if the event's version is above those that the route knows.
func (e Engine) TryReading(ctx context.Context, event *outbox.Record) (problem string, isNewer bool, err error) {
	defer func() {
		if recovered := recover(); recovered != nil {
			problem = retry.FirstLine(panicError(recovered).Error())
		}
	}()

	route := e.consumer.routes.lookup(event.Type, event.AggregateType)
	for ; route != nil && route.isForOneType(); route = route.onDead {
		err := route.tryReading(ctx, e.consumer.log, event)
		if store.IsUnavailable(err) || ctx.Err() != nil {
			return "", false, cmp.Or(ctx.Err(), err)
		}
		if err != nil {
			return retry.FirstLine(err.Error()), errors.As(err, new(interface{ IsOfNewerRelease() })), nil
		}
	}
	return "", false, nil
}

func (r *Route) tryReading(ctx context.Context, log *outbox.Engine, event *outbox.Record) error {
	converted, err := r.convert(ctx, nil /* tx */, log, event)
	if err != nil {
		return err
	}
	return r.decode(converted)
}

// ScanTimers visits up to limit pending timers that the consumer would get, after the one with an id and up to another.
// It returns the id at which to continue.
func (e Engine) ScanTimers(ctx context.Context, after, through int64, limit int, visit func(id int64, event *outbox.Record) error) (int64, error) {
	c := e.consumer
	page, err := timers.Numbered(after, min(through, after+int64(limit))).Pending().OutsideLog().Read(ctx, c.reader, limit)
	if err != nil {
		return after, err
	}

	for i := range page {
		event := &page[i].Record
		event.Position = math.MaxInt64 // It follows all events, whose fields the log must therefore know.
		if !c.routes.lookup(event.Type, event.AggregateType).isForOneType() {
			continue
		}
		if err := visit(page[i].ID, event); err != nil {
			return after, err
		}
	}
	return min(through, after+int64(limit)), nil
}

// ScanUnfinished visits the events in the log that the consumer has yet to handle, also for a pending reset. They
// have their corrected payloads.
func (e Engine) ScanUnfinished(ctx context.Context, visit func(event *outbox.Record, isDead bool) error) error {
	c := e.consumer
	_, replayAfter, err := resetGuard{name: c.opts.Name, opts: c.opts, routes: c.routes}.foresee(ctx, c.reader)
	if err != nil {
		return err
	}
	unfinished, err := consumerstate.ListUnfinished(ctx, c.reader, c.opts.Name, replayAfter)
	if err != nil {
		return err
	}

	for _, u := range unfinished {
		event := &outbox.Record{Position: u.Position}
		if err := c.queue.Load(ctx, c.reader, event); err != nil {
			return err
		}
		if err := visit(event, u.IsDead); err != nil {
			return err
		}
	}
	return nil
}
