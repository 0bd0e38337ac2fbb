package scheduled

import (
	"context"
	"fmt"
	"slices"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/store"
)

// handler calls a route. hasEnding is true if that has passed a function to consumer.Then.
type handler = func() (hasEnding bool, err error)

type underWayKey struct{}

// WithRunUnderWay tells Supervise that a worker has begun the run already, so that it cannot be skipped.
func WithRunUnderWay(ctx context.Context) context.Context {
	return context.WithValue(ctx, underWayKey{}, true)
}

// Supervise makes each call of a consumer's Apply and Do routes for single types. It skips the runs that
// the handler must not get, and notices the success that ends a series of failures. tx is nil for a Do route.
func (s *Set) Supervise(ctx context.Context, name string, tx *store.Tx, event *outbox.Record, handle handler) error {
	hasType := func(src *source) bool {
		return src.event.Type == event.Type && src.event.AggregateType == event.AggregateType
	}
	sources := s.sources()
	if !slices.ContainsFunc(sources, hasType) {
		_, err := handle()
		return err
	}

	isFromOtherNode, err := s.host.IsFromOtherNode(ctx, s.host.querierFor(tx), event)
	if err != nil {
		return consumer.Outage(fmt.Errorf("check whether the event is from a site: %w", err))
	}
	if isFromOtherNode {
		return skip(ctx)
	}

	index := slices.IndexFunc(sources, func(src *source) bool { return hasType(src) && src.opts.Name == event.AggregateID })
	if index < 0 {
		_, err := handle()
		return err
	}
	return sources[index].supervise(ctx, name, tx, event, handle)
}

func (s *source) supervise(ctx context.Context, name string, tx *store.Tx, event *outbox.Record, handle handler) error {
	isDo := tx == nil
	if isDo && s.isRun(event.EventID) && ctx.Value(underWayKey{}) == nil {
		isTooLate, err := s.isTooLate(ctx, name, event)
		if err != nil {
			return consumer.Outage(fmt.Errorf("check whether the run is too late: %w", err))
		}
		if isTooLate {
			return skip(ctx)
		}
	}

	hasEnding, err := handle()
	if err != nil {
		return err
	}
	if hasEnding { // The run has succeeded only once its result is recorded.
		return consumer.Then(ctx, func(ctx context.Context, tx *store.Tx) error { return s.endFailures(ctx, tx, name) })
	}

	// The job is done, even if it has used up its time.
	err = s.endFailures(context.WithoutCancel(ctx), tx, name)
	if err != nil && isDo { // An error would repeat the job.
		s.host.Logger.Warn("health reports the failed runs until another run succeeds, because this success was not stored",
			"schedule", s.opts.Name, "consumer", name, "error", err)
		return nil
	}
	return err
}

func skip(ctx context.Context) error {
	consumer.Report(ctx, consumer.Response{Skipped: true})
	return nil
}

// querierFor returns the transaction of an Apply handler, or the read pool if tx is nil.
func (h *Host) querierFor(tx *store.Tx) store.Querier {
	if tx == nil {
		return h.DB.Reader()
	}
	return tx
}
