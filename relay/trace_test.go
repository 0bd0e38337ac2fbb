package relay_test

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"outlog/internal/base/observe"
	"outlog/outbox"
	"outlog/relay"
	"outlog/store"
)

// A traced event gets a span when it is acknowledged, and one for each refusal that uses an attempt.
func TestPublishSpans(t *testing.T) {
	f := newFixture(t)
	require.NoError(t, f.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := f.log.Append(t.Context(), tx, tracedEvent("a"), tracedEvent("c"), outbox.Event{
			AggregateType: "order",
			AggregateID:   "b",
			Type:          "Placed",
			Data:          1,
		})
		return err
	}))
	exporter := tracetest.NewInMemoryExporter()
	opts := fastRetries
	opts.MaxAttempts, opts.TracerProvider = 2, sdk.NewTracerProvider(sdk.WithSyncer(exporter))
	publisher := &faultyPublisher{Publisher: &fakeStream{}, fault: onlyForEvent("c", 1, refuseAsTooLarge)}

	_, stop := f.startRelay(publisher, opts)
	f.waitForValue(1, countDead)
	publisher.setFault(nil)
	f.exec(redriveAll)
	f.waitForValue(0, countParked)
	stop()

	var got []string
	for _, span := range exporter.GetSpans() {
		require.Equal(t, "publish Placed", span.Name)
		require.Equal(t, trace.SpanKindProducer, span.SpanKind)
		require.Equal(t, "b7ad6b7169203331", span.Parent.SpanID().String())
		require.False(t, span.EndTime.Before(span.StartTime))

		attrs := attribute.NewSet(span.Attributes...)
		attributeText := func(k attribute.Key) string { v, _ := attrs.Value(k); return v.String() }
		aggregate := attributeText(observe.AggregateID)
		if span.Status.Code == codes.Error {
			require.Contains(t, span.Status.Description, "message size exceeds")
			got = append(got, aggregate+" "+attributeText(observe.Attempt)+" "+attributeText(observe.Outcome))
			continue
		}
		seq, err := strconv.Atoi(attributeText(observe.StreamSeq))
		require.NoError(t, err)
		f.waitForValue(seq, `SELECT stream_seq FROM outbox_status WHERE position = `+attributeText(observe.Position))
		got = append(got, aggregate+" stored")
	}
	require.Equal(t, []string{"a stored", "c 1 retrying", "c 2 dead", "c stored"}, got)
}

// tracedEvent returns an event whose trace id ends with the aggregate id.
func tracedEvent(aggregate string) outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: 1,
		Headers: map[string]string{"traceparent": fmt.Sprintf("00-%031d%s-b7ad6b7169203331-01", 1, aggregate)}}
}

// BenchmarkRelayTraced drains a log into a stream in memory, without a tracer, with
// one for events of no trace, and with one for traced events.
func BenchmarkRelayTraced(b *testing.B) {
	for _, tc := range []struct {
		name     string
		provider trace.TracerProvider
		traced   bool
	}{
		{name: "no tracer, untraced events"},
		{name: "tracer, untraced events", provider: sdk.NewTracerProvider()},
		{name: "no tracer, traced events", traced: true},
		{name: "tracer, traced events", provider: sdk.NewTracerProvider(), traced: true},
	} {
		b.Run(tc.name, func(b *testing.B) {
			f := newFixture(b)
			require.NoError(b, f.db.Update(b.Context(), func(tx *store.Tx) error {
				for i := range b.N {
					e := tracedEvent("a")
					e.AggregateID = strconv.Itoa(i % 100)
					if !tc.traced {
						e.Headers = nil
					}
					if _, err := f.log.Append(b.Context(), tx, e); err != nil {
						return err
					}
				}
				return nil
			}))

			b.ResetTimer()
			f.publishAll(&fakeStream{}, relay.Options{TracerProvider: tc.provider})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "events/s")
		})
	}
}
