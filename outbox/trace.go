package outbox

import (
	"context"
	"time"

	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"

	"outlog/internal/base/observe"
)

// appendTraced runs appendAll in a new span, which becomes the traceparent of the events. The span
// describes the event if there is exactly one, and otherwise records their number.
func (l *Log) appendTraced(ctx context.Context, tx Execer, events []Event) (results []Appended, err error) {
	var spanEvent observe.SpanEvent
	if len(events) == 1 {
		spanEvent = observe.SpanEvent{
			Type:          events[0].Type,
			AggregateType: events[0].AggregateType,
			AggregateID:   events[0].AggregateID,
		}
	}
	ctx, span := l.tracer.Start(ctx, observe.Append, spanEvent, time.Now())
	defer span.End()

	results, err = l.appendAll(ctx, tx, events)
	switch {
	case err != nil:
		observe.FailSpan(span, err.Error())
	case len(results) == 1:
		span.SetAttributes(semconv.MessagingMessageID(results[0].ID), observe.Position.Int64(results[0].Position))
	default:
		span.SetAttributes(semconv.MessagingBatchMessageCount(len(results)))
	}
	return results, err
}
