package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"outlog/consumer"
	"outlog/internal/base/observe"
	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// appendTraced adds an event for each aggregate in a trace of its own, whose
// id's last two digits are the aggregate.
func (r *rig) appendTraced(aggregates ...string) (last int64) {
	r.t.Helper()
	var events []outbox.Event
	for _, a := range aggregates {
		events = append(events, outbox.Event{AggregateType: "order", AggregateID: a, Type: "Placed", Data: a,
			Headers: map[string]string{"traceparent": fmt.Sprintf("00-%030d%s-00f067aa0ba902b7-01", 1, a)}})
	}
	require.NoError(r.t, r.db.Update(r.t.Context(), func(tx *store.Tx) error {
		out, err := r.log.Append(r.t.Context(), tx, events...)
		last = out[len(out)-1].Position
		return err
	}))
	return last
}

// applied waits until nothing is parked and position is passed.
func (r *rig) applied(position int64) {
	r.t.Helper()
	r.eventually("1", `SELECT position >= ? AND NOT EXISTS (SELECT 1 FROM outlog_parked WHERE state <> 'dead') FROM outlog_consumers`, position)
}

// told is what the spans of one trace say, in the order of their ends.
func told(kept *tracetest.InMemoryExporter, aggregate string) (out []string) {
	for _, s := range kept.GetSpans() {
		if !strings.HasSuffix(s.SpanContext.TraceID().String(), aggregate) {
			continue
		}
		text := s.Name
		for _, a := range s.Attributes {
			if slices.Contains([]attribute.Key{observe.Attempt, observe.Outcome, observe.RolledBack}, a.Key) {
				text += fmt.Sprintf(" %s=%s", strings.TrimPrefix(string(a.Key), "outlog."), a.Value.String())
			}
		}
		if s.Status.Code == codes.Error {
			text += ": " + s.Status.Description
		}
		out = append(out, text)
	}
	return out
}

// appendMore is what a handler does that causes an event.
func (r *rig) appendMore(ctx context.Context, tx *store.Tx, aggregate string) error {
	_, err := r.log.Append(ctx, tx, outbox.Event{AggregateType: "bill", AggregateID: aggregate, Type: "Billed", Data: 1})
	return err
}

// spanOfMore is the span that the event of appendMore names.
func (r *rig) spanOfMore(aggregate string) trace.SpanID {
	r.t.Helper()
	events, err := r.log.Aggregate(r.t.Context(), outbox.Aggregate{Type: "bill", ID: aggregate})
	require.NoError(r.t, err)
	require.Len(r.t, events, 1)
	return observe.RemoteSpan(events[0].RawHeaders).SpanID()
}

// TestApplySpans: a span for each call of a handler for an event of a trace,
// which says whether what it did is stored, and of a failure what follows.
func TestApplySpans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		kept := tracetest.NewInMemoryExporter()
		outage := true
		o := options("billing", func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
			require.Equal(t, e.AggregateID != "uu", trace.SpanFromContext(ctx).IsRecording())
			switch {
			case e.AggregateID == "bb" && e.Attempt == 1:
				return errors.New("not yet")
			case e.AggregateID == "cc":
				panic("broken")
			case e.AggregateID == "dd" && outage:
				outage = false
				return consumer.Outage(errors.New("no line"))
			}
			return r.appendMore(ctx, tx, e.AggregateID)
		})
		o.TracerProvider, o.MaxAttempts = sdk.NewTracerProvider(sdk.WithSyncer(kept)), 2
		c, stop := r.run(down{}, o)
		synctest.Wait() // it waits for what comes
		for _, aggregates := range [][]string{{"aa", "bb"}, {"cc"}, {"dd"}} {
			r.applied(r.appendTraced(aggregates...))
		}
		require.NoError(t, r.wait(c, r.append("uu")))
		stop()

		require.Equal(t, []string{"apply Placed attempt=1 rolled_back=true", "apply Placed attempt=1"}, told(kept, "aa"), "again without bb")
		require.Equal(t, []string{"apply Placed attempt=1 outcome=retrying: not yet", "apply Placed attempt=2"}, told(kept, "bb"))
		require.Equal(t, []string{"apply Placed attempt=1 outcome=retrying: handler panicked: broken", "apply Placed attempt=2 outcome=dead: handler panicked: broken"}, told(kept, "cc"))
		require.Equal(t, []string{"apply Placed attempt=1 outcome=outage: no line", "apply Placed attempt=1"}, told(kept, "dd"))
		spans := kept.GetSpans()
		require.Len(t, spans, 8)
		for _, s := range spans {
			require.Equal(t, trace.SpanKindConsumer, s.SpanKind)
			require.Equal(t, "00f067aa0ba902b7", s.Parent.SpanID().String())
			require.Contains(t, s.Attributes, attribute.String("messaging.consumer.group.name", "billing"))
			require.False(t, s.EndTime.Before(s.StartTime))
		}
		require.Equal(t, spans[2].SpanContext.SpanID(), r.spanOfMore("aa"), "the one whose work is stored")
		require.False(t, r.spanOfMore("uu").IsValid())
	})
}

// TestDoSpans: the same for external effects, and one that the stop cuts off.
func TestDoSpans(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, store.Options{})
		kept := tracetest.NewInMemoryExporter()
		o := doing(&endpoint{answer: func(ctx context.Context, e consumer.Event[string]) error {
			switch {
			case e.AggregateID == "bb" && e.Attempt == 1:
				return consumer.RetryAfter(time.Second, errors.New("not yet"))
			case e.AggregateID == "cc":
				<-ctx.Done()
				return ctx.Err()
			}
			time.Sleep(time.Second)
			return r.db.Update(ctx, func(tx *store.Tx) error { return r.appendMore(ctx, tx, e.AggregateID) })
		}})
		o.TracerProvider = sdk.NewTracerProvider(sdk.WithSyncer(kept))
		c, stop := r.run(down{}, o)
		r.applied(r.appendTraced("aa"))
		r.applied(r.appendTraced("bb"))
		require.NoError(t, r.wait(c, r.append("uu")))
		r.appendTraced("cc")
		r.eventually("running", `SELECT state FROM outlog_parked`)
		synctest.Wait()
		stop()
		require.Equal(t, []string{"do Placed attempt=1"}, told(kept, "aa"))
		require.Equal(t, []string{"do Placed attempt=1 outcome=retrying: not yet", "do Placed attempt=2"}, told(kept, "bb"))
		require.Equal(t, []string{"do Placed attempt=1 outcome=retrying: context canceled"}, told(kept, "cc"))
		spans := kept.GetSpans()
		require.Len(t, spans, 4)
		require.Equal(t, time.Second, spans[0].EndTime.Sub(spans[0].StartTime))
		require.Equal(t, spans[0].SpanContext.SpanID(), r.spanOfMore("aa"))
		require.False(t, r.spanOfMore("uu").IsValid())
	})
}

// TestRunIsInNoTrace: what a consumer appends for an event without a trace is
// not in the one in which the consumer was started.
func TestRunIsInNoTrace(t *testing.T) {
	r := newRig(t, store.Options{})
	last := r.append("a")
	c, err := consumer.New(r.db, r.log, down{}, options("c", func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
		return r.appendMore(ctx, tx, e.AggregateID)
	}))
	require.NoError(t, err)
	ctx, stop := context.WithCancel(trace.ContextWithSpanContext(t.Context(), observe.ParseTraceparent("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")))
	done := make(chan error)
	go func() { done <- c.Run(ctx) }()
	require.NoError(t, r.wait(c, last))
	stop()
	require.NoError(t, testkit.Receive(t, done))
	require.False(t, r.spanOfMore("a").IsValid())
}

// BenchmarkApplyTraced applies a log, without a tracer, with one for events of no
// trace, and with one for traced events.
func BenchmarkApplyTraced(b *testing.B) {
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
			r := newRig(b, store.Options{})
			add := r.append
			if way.traced {
				add = r.appendTraced
			}
			last := add(slices.Repeat([]string{"aa"}, b.N)...)
			o := options("c", func(context.Context, *store.Tx, consumer.Event[string]) error { return nil })
			o.TracerProvider = way.provider
			b.ReportAllocs()
			b.ResetTimer()
			c, stop := r.run(down{}, o)
			require.NoError(b, r.wait(c, last))
			b.StopTimer()
			stop()
		})
	}
}
