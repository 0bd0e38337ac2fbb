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

// TestPublishSpans: one for each event of a trace when it is acknowledged, and
// one for each refusal that counts; none for others.
func TestPublishSpans(t *testing.T) {
	r := newLog(t)
	require.NoError(t, r.db.Update(t.Context(), func(tx *store.Tx) error {
		_, err := r.log.Append(t.Context(), tx, tracedEvent("a"), tracedEvent("c"), outbox.Event{AggregateType: "order", AggregateID: "b", Type: "Placed", Data: 1})
		return err
	}))
	kept := tracetest.NewInMemoryExporter()
	o := quick
	o.MaxAttempts, o.TracerProvider = 2, sdk.NewTracerProvider(sdk.WithSyncer(kept))
	pub := &scripted{Publisher: &memory{}, fault: only("c", 1, refused)}
	_, stop := r.start(pub, o)
	r.eventually(1, `SELECT count(*) FROM outlog_parked WHERE state = 'dead'`)
	pub.set(nil)
	r.exec(redriveAll)
	r.eventually(0, `SELECT count(*) FROM outlog_parked`)
	stop()

	var got []string
	for _, s := range kept.GetSpans() {
		require.Equal(t, "publish Placed", s.Name)
		require.Equal(t, trace.SpanKindProducer, s.SpanKind)
		require.Equal(t, "b7ad6b7169203331", s.Parent.SpanID().String())
		require.False(t, s.EndTime.Before(s.StartTime))
		attrs := attribute.NewSet(s.Attributes...)
		text := func(k attribute.Key) string { v, _ := attrs.Value(k); return v.String() }
		said := text(observe.AggregateID)
		if s.Status.Code == codes.Error {
			require.Contains(t, s.Status.Description, "message size exceeds")
			got = append(got, said+" "+text(observe.Attempt)+" "+text(observe.Outcome))
			continue
		}
		seq, err := strconv.Atoi(text(observe.StreamSeq))
		require.NoError(t, err)
		r.eventually(seq, `SELECT stream_seq FROM outbox_status WHERE position = `+text(observe.Position))
		got = append(got, said+" stored")
	}
	require.Equal(t, []string{"a stored", "c 1 retrying", "c 2 dead", "c stored"}, got)
}

// tracedEvent is one whose trace's id ends with its aggregate.
func tracedEvent(aggregate string) outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: aggregate, Type: "Placed", Data: 1,
		Headers: map[string]string{"traceparent": fmt.Sprintf("00-%031d%s-b7ad6b7169203331-01", 1, aggregate)}}
}

// BenchmarkRelayTraced drains a log into a stream in memory, without a tracer, with
// one for events of no trace, and with one for traced events.
func BenchmarkRelayTraced(b *testing.B) {
	for _, way := range []struct {
		name     string
		provider trace.TracerProvider
		traced   bool
	}{
		{"off", nil, false},
		{"on, not of a trace", sdk.NewTracerProvider(), false},
		{"off, of a trace", nil, true},
		{"on, of a trace", sdk.NewTracerProvider(), true},
	} {
		b.Run(way.name, func(b *testing.B) {
			r := newLog(b)
			require.NoError(b, r.db.Update(b.Context(), func(tx *store.Tx) error {
				for i := range b.N {
					e := tracedEvent("a")
					e.AggregateID = strconv.Itoa(i % 100)
					if !way.traced {
						e.Headers = nil
					}
					if _, err := r.log.Append(b.Context(), tx, e); err != nil {
						return err
					}
				}
				return nil
			}))
			b.ResetTimer()
			r.relay(&memory{}, relay.Options{TracerProvider: way.provider})
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "events/s")
		})
	}
}
