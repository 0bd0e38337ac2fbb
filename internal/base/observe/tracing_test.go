package observe_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"outlog/internal/base/observe"
)

const (
	traceID = "0af7651916cd43dd8448eb211c80319c"
	sampled = "00-" + traceID + "-b7ad6b7169203331-01"
)

// TestRemoteSpan: what headers name as their span, and that nothing else is one.
func TestRemoteSpan(t *testing.T) {
	sc := observe.RemoteSpan(`{"a":"b","traceparent":"` + sampled + `"}`)
	require.Equal(t, traceID, sc.TraceID().String())
	require.Equal(t, "b7ad6b7169203331", sc.SpanID().String())
	require.True(t, sc.IsSampled() && sc.IsRemote())
	require.Equal(t, sampled, observe.FormatTraceparent(sc))
	for _, raw := range []string{
		"", "{}", `{"traceparent":""}`, `{"traceparent":1}`, `{"traceparent":"` + sampled, `{"a":"traceparent"}`, `{"a":"\"traceparent\""}`,
		`{"traceparent":"00-00000000000000000000000000000000-b7ad6b7169203331-01"}`,
		`{"traceparent":"00-` + traceID + `-0000000000000000-01"}`,
		`{"traceparent":"ff-` + traceID + `-b7ad6b7169203331-01"}`,
		`{"traceparent":"` + sampled + `-more"}`,
		`{"Traceparent":"` + sampled + `"}`,
	} {
		require.False(t, observe.RemoteSpan(raw).IsValid(), raw)
	}
	require.Empty(t, observe.Traceparent(t.Context()))
}

// TestContinue: a span under the one in the headers, or none.
func TestContinue(t *testing.T) {
	kept := tracetest.NewInMemoryExporter()
	tracer := observe.NewTracer(sdk.NewTracerProvider(sdk.WithSyncer(kept)), "test")
	at := time.Date(2026, 12, 1, 3, 10, 47, 0, time.UTC)
	e := observe.SpanEvent{Type: "Placed", ID: "01", AggregateType: "order", AggregateID: "42", Position: 7, Bytes: 3}
	for _, raw := range []string{"{}", `{"traceparent":"nonsense"}`} {
		ctx, span := tracer.Continue(t.Context(), raw, observe.Publish, e, at)
		require.Nil(t, span)
		require.Equal(t, t.Context(), ctx)
	}
	ctx, span := tracer.Continue(t.Context(), `{"traceparent":"`+sampled+`"}`, observe.Publish, e, at)
	require.Equal(t, span, trace.SpanFromContext(ctx))
	observe.FailSpan(span, "no")
	span.End()
	// Not sampled where the trace began: not recorded, and still passed on.
	ctx, span = tracer.Continue(t.Context(), `{"traceparent":"00-`+traceID+`-b7ad6b7169203331-00"}`, observe.Apply, e, at)
	span.End()
	require.Regexp(t, "^00-"+traceID+"-[0-9a-f]{16}-00$", observe.Traceparent(ctx))

	spans := kept.GetSpans()
	require.Len(t, spans, 1)
	require.Equal(t, "publish Placed", spans[0].Name)
	require.Equal(t, sampled, observe.FormatTraceparent(spans[0].Parent))
	require.Equal(t, at, spans[0].StartTime)
	require.Equal(t, "no", spans[0].Status.Description)
	attrs := map[string]string{}
	for _, a := range spans[0].Attributes {
		attrs[string(a.Key)] = a.Value.String()
	}
	require.Equal(t, map[string]string{"messaging.system.name": "outlog", "messaging.operation.name": "publish", "messaging.operation.type": "send",
		"messaging.destination.name": "Placed", "messaging.message.id": "01", "messaging.message.body.size": "3", "outlog.position": "7",
		"outlog.aggregate.type": "order", "outlog.aggregate.id": "42", "error.type": "_OTHER"}, attrs)
}

// TestDetach: a program's events do not inherit the span under which it was started.
func TestDetach(t *testing.T) {
	require.Equal(t, t.Context(), observe.Detach(t.Context()))
	in := trace.ContextWithSpanContext(t.Context(), observe.ParseTraceparent(sampled))
	require.Empty(t, observe.Traceparent(observe.Detach(in)))
}

// TestOffAllocatesNothing: without a provider, with one that does nothing, and
// for what is not part of a trace.
func TestOffAllocatesNothing(t *testing.T) {
	ctx := context.Background()
	e := observe.SpanEvent{Type: "Placed", Position: 7}
	traced := `{"traceparent":"` + sampled + `"}`
	var headers string
	for name, off := range map[string]struct {
		provider trace.TracerProvider
		headers  string
	}{
		"no provider":    {nil, traced},
		"does nothing":   {noop.NewTracerProvider(), traced},
		"not of a trace": {sdk.NewTracerProvider(), `{"causation_id":"01ARZ3NDEKTSV4RRFFQ69G5FAV"}`},
	} {
		tracer := observe.NewTracer(off.provider, "test")
		require.Zero(t, testing.AllocsPerRun(100, func() {
			tracer.Continue(ctx, off.headers, observe.Apply, e, time.Time{})
			headers = observe.Traceparent(ctx)
		}), name)
	}
	require.Empty(t, headers)
}
