package consumer

import (
	"context"
	"errors"

	"outlog/internal/base/retry"
	"outlog/internal/engine/consumerstate"
	"outlog/internal/engine/dispatch"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// OnDead returns a Do route that reacts when one of its events becomes a dead letter. reaction is an Apply route for
// the same events. It runs in the transaction that stores the dead letter, and finds the cause in Event.LastError:
//
//	rentalEnded.Do(charge).OnDead(rentalEnded.Apply(markUnpaid))
//
// It also runs when the next run of a schedule replaces a failing one, in that transaction.
//
// It runs once for an event, even if that dies again after an operator's retry. If it fails, its writes are undone,
// the dead letter's error says so, and it runs at the event's next death. It does not run for an event that an operator
// discards, or that is dead because it has crashed the process or conflicts with what an earlier call has appended.
//
// A dead event's effect may have happened, for example if only the responses were lost.
//
// Nor does the reaction run for an event that is set aside, that was dead before the route had OnDead, or that is
// a schedule's run which was never tried, was skipped or has expired. A crash in the reaction counts like one in
// the handler.
//
// An event that the reaction appends to the same aggregate waits behind the dead letter, if this consumer has a
// route for it. It is never a repeat of the handler's event. As with Then, an operator can resend only the
// consumer's discarded events.
func (r Route) OnDead(reaction Route) Route {
	if r.onDead != nil {
		reaction = Route{} // Handle refuses a second reaction.
	}
	r.onDead = &reaction
	return r
}

// hasValidOnDead reports whether a route has no OnDead, or one that fits it.
func (r Route) hasValidOnDead() bool {
	reaction := r.onDead
	if reaction == nil {
		return true
	}

	takesAggregateType := reaction.aggregateType == "" || reaction.aggregateType == r.aggregateType
	takesSameEvents := reaction.eventType == r.eventType && takesAggregateType
	return r.isExternal && r.target == nil && reaction.isApply() && reaction.onDead == nil && takesSameEvents
}

// lastErrorKey is the context key of Event.LastError.
type lastErrorKey struct{}

// deathReactor calls the OnDead routes of one Run.
type deathReactor struct {
	routes   *routeTable
	handlers *handlerRunner
	queue    parked.Queue
	stop     context.Context // It ends at a shutdown.
}

// react implements dispatch.Options.OnDead.
func (r deathReactor) react(ctx context.Context, tx *store.Tx, death *dispatch.Failure) error {
	reaction := r.routes.routeOf(death.Event).onDead
	if reaction == nil || death.HasChangedEvent { // An earlier call has had the effect, and recorded it.
		return nil
	}
	if isDue, err := r.queue.MarkReacted(ctx, tx, death.Event.EventID); !isDue {
		return err
	}

	event := *death.Event
	if err := r.queue.Load(ctx, tx, &event); err != nil {
		return err
	}

	ctx = context.WithValue(ctx, lastErrorKey{}, retry.TruncateError(death.Status))
	err := r.call(ctx, invocation{route: reaction, isReaction: true, tx: tx, attempt: death.Attempt, event: &event})
	isDatabaseError := asEventFailure(err) == nil && !isAbandoned(err)
	if err == nil || isDatabaseError {
		return err
	}

	cause := retry.FirstLine(err.Error())
	r.handlers.opts.Logger.Error("the OnDead of a dead event has failed", "type", event.Type, "event", event.EventID, "error", cause)
	return &dispatch.ReactionError{Cause: cause}
}

// call runs a reaction with the protections of an Apply handler.
func (r deathReactor) call(ctx context.Context, call invocation) error {
	failed := make(chan *failure, 1)
	err := r.handlers.supervise(r.stop, func() error {
		r.handlers.callInTx(ctx, call, func(f *failure, span *callSpan) {
			if span != nil {
				span.end(false /* rolledBack */)
			}
			failed <- f
		})
		return nil
	})
	if err != nil && !errors.Is(err, errGoexit) {
		return err
	}

	if f := <-failed; f != nil {
		return f
	}
	return nil
}

// ReactToReplacement calls the OnDead of a schedule's failing run, which the next run is about to replace in tx. The
// consumer need not run yet. After a *dispatch.ReactionError, the caller must roll tx back.
func (e Engine) ReactToReplacement(ctx context.Context, tx *store.Tx, storedName, eventID string) error {
	c := e.consumer
	queue := parked.Queue{Consumer: storedName}
	items, err := queue.Get(ctx, tx, eventID)
	if err != nil {
		return err
	}
	stored, _, err := consumerstate.Read(ctx, tx, storedName)
	if err != nil {
		return err
	}
	if len(items) == 0 || items[0].Missing {
		return nil
	}
	run := &items[0]

	c.handlers.names.CompareAndSwap(nil, &idNames{first: stored.Names[0], origins: stored.Origins})
	reactor := deathReactor{routes: c.routes, handlers: c.handlers, queue: queue, stop: ctx}
	death := &dispatch.Failure{Event: &run.Record, Attempt: run.Attempts}
	death.Status = retry.FirstLine(run.Reason) // The other lines may be a response.
	return reactor.react(context.WithoutCancel(ctx), tx, death)
}

// HasOnDead reports whether the route for an event has an OnDead.
func (e Engine) HasOnDead(event outbox.Event) bool {
	return e.consumer.routes.lookup(event.Type, event.AggregateType).onDead != nil
}
