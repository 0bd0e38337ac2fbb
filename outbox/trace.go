package outbox

import (
	"context"
	"time"

	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"outlog/internal/base/observe"
)

// appendTraced runs appendAll in a new span, which becomes the traceparent of the events. The span
// describes the event if there is exactly one, and otherwise records their number.
func (l *Log) appendTraced(ctx context.Context, tx Execer, events []Event) (out []Appended, err error) {
	var e observe.SpanEvent
	if len(events) == 1 {
		e = observe.SpanEvent{
			Type:          events[0].Type,
			AggregateType: events[0].AggregateType,
			AggregateID:   events[0].AggregateID,
		}
	}
	ctx, span := l.tracer.Start(ctx, observe.Append, e, time.Now())
	defer span.End()

	out, err = l.appendAll(ctx, tx, events)
	switch {
	case err != nil:
		observe.FailSpan(span, err.Error())
	case len(out) == 1:
		span.SetAttributes(semconv.MessagingMessageID(out[0].ID), observe.Position.Int64(out[0].Position))
	default:
		span.SetAttributes(semconv.MessagingBatchMessageCount(len(out)))
	}
	return out, err
}
