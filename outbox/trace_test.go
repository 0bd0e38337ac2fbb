package outbox_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"outlog/internal/base/observe"
	"outlog/outbox"
	"outlog/store"
)

// traceparent is the header of the nth span of the nth trace.
func traceparent(n int) string { return fmt.Sprintf("00-%032x-%016x-01", n, n) }

// under is a context in that span.
func under(ctx context.Context, n int) context.Context {
	return trace.ContextWithSpanContext(ctx, observe.ParseTraceparent(traceparent(n)))
}

// addUnder appends under ctx, and returns the event as it was stored.
func addUnder(ctx context.Context, t testing.TB, db *store.DB, log *outbox.Log, e outbox.Event) (outbox.Record, error) {
	var out []outbox.Appended
	if err := db.Update(ctx, func(tx *store.Tx) (err error) {
		out, err = log.Append(ctx, tx, e)
		return err
	}); err != nil {
		return outbox.Record{}, err
	}
	r, err := log.Get(ctx, out[0].ID)
	require.NoError(t, err)
	return r, nil
}

// TestAppendKeepsTrace: an event belongs to the trace it is appended in, unless
// it says otherwise, and what a consumer appends to that of its handler, or else
// of its input.
func TestAppendKeepsTrace(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	stored := func(ctx context.Context, headers map[string]string) string {
		e := event("1")
		e.Headers = headers
		r, err := addUnder(ctx, t, db, log, e)
		require.NoError(t, err)
		return r.RawHeaders
	}
	own := map[string]string{"a": "b"}
	require.Equal(t, `{}`, stored(t.Context(), nil))
	require.Equal(t, `{"traceparent":"`+traceparent(1)+`"}`, stored(under(t.Context(), 1), nil))
	require.Equal(t, `{"a":"b","traceparent":"`+traceparent(1)+`"}`, stored(under(t.Context(), 1), own))
	require.Equal(t, map[string]string{"a": "b"}, own)
	require.Equal(t, `{"traceparent":"own"}`, stored(under(t.Context(), 1), map[string]string{"traceparent": "own"}))

	apply := func(inputHeaders string) context.Context {
		in := outbox.Record{EventID: ulid.Make().String(), CreatedAt: time.Now(), RawHeaders: inputHeaders}
		return outbox.WithInput(t.Context(), "billing", &in)
	}
	const traced = `"traceparent":"%s"`
	of2 := `{"traceparent":"` + traceparent(2) + `"}`
	require.Contains(t, stored(apply(of2), nil), fmt.Sprintf(traced, traceparent(2)))
	require.Contains(t, stored(under(apply(of2), 3), nil), fmt.Sprintf(traced, traceparent(3)))
	require.Contains(t, stored(under(apply(of2), 3), map[string]string{"traceparent": "own"}), fmt.Sprintf(traced, "own"))
	for _, none := range []string{"{}", `{"traceparent":"own"}`, `{"traceparent":7}`} {
		require.NotContains(t, stored(apply(none), nil), "traceparent")
	}
}

// TestRetryInAnotherTrace: the same event appended again is the same.
func TestRetryInAnotherTrace(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	e := event("1")
	e.ID, e.Headers = db.NewID(), map[string]string{"a": "b"}
	first, err := addUnder(under(t.Context(), 1), t, db, log, e)
	require.NoError(t, err)
	for _, ctx := range []context.Context{t.Context(), under(t.Context(), 2)} {
		again, err := addUnder(ctx, t, db, log, e)
		require.NoError(t, err)
		require.Equal(t, first, again)
	}
	e.Headers = map[string]string{"a": "b", "traceparent": "own"}
	again, err := addUnder(t.Context(), t, db, log, e)
	require.NoError(t, err)
	require.Equal(t, first, again)
	e.Headers = map[string]string{"a": "c"}
	_, err = addUnder(under(t.Context(), 1), t, db, log, e)
	require.ErrorIs(t, err, outbox.ErrEventConflict)
}

// TestTraceIsNotCounted: no event is too large because it is traced.
func TestTraceIsNotCounted(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	for name, fill := range map[string]func(e *outbox.Event, more int){
		"payload": func(e *outbox.Event, more int) {
			e.Payload = []byte(`"` + strings.Repeat("x", outbox.MaxEventBytes-len(`""{}`)+more) + `"`)
		},
		"headers": func(e *outbox.Event, more int) {
			e.Headers = map[string]string{"a": strings.Repeat("x", outbox.MaxHeaderBytes-len(`{"a":""}`)+more)}
		},
	} {
		for _, ctx := range []context.Context{t.Context(), under(t.Context(), 1)} {
			e := event(name)
			fill(&e, 0)
			_, err := addUnder(ctx, t, db, log, e)
			require.NoError(t, err, name)
			fill(&e, 1)
			_, err = addUnder(ctx, t, db, log, e)
			var invalid *outbox.InvalidEventError
			require.ErrorAs(t, err, &invalid, name)
		}
	}
}

// TestAppendSpan: one for each call that is part of a trace; its events are its
// children.
func TestAppendSpan(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	kept := tracetest.NewInMemoryExporter()
	log.Trace(sdk.NewTracerProvider(sdk.WithSyncer(kept)))
	_, err := addUnder(t.Context(), t, db, log, event("1"))
	require.NoError(t, err)
	require.Empty(t, kept.GetSpans(), "a trace is not begun")

	r, err := addUnder(under(t.Context(), 1), t, db, log, event("1"))
	require.NoError(t, err)
	spans := kept.GetSpans()
	require.Len(t, spans, 1)
	require.Equal(t, "append Placed", spans[0].Name)
	require.Equal(t, trace.SpanKindProducer, spans[0].SpanKind)
	require.Equal(t, observe.ParseTraceparent(traceparent(1)), spans[0].Parent)
	require.Equal(t, spans[0].SpanContext.SpanID(), observe.RemoteSpan(r.RawHeaders).SpanID())
	require.Contains(t, spans[0].Attributes, observe.Position.Int64(r.Position))

	kept.Reset()
	bad := event("1")
	bad.Type = ""
	ctx := under(t.Context(), 1)
	require.Error(t, db.Update(ctx, func(tx *store.Tx) error {
		_, err := log.Append(ctx, tx, event("2"), event("3"))
		require.NoError(t, err)
		_, err = log.Append(ctx, tx, bad)
		return err
	}))
	spans = kept.GetSpans()
	require.Len(t, spans, 2)
	require.Equal(t, "append", spans[0].Name)
	require.Equal(t, codes.Unset, spans[0].Status.Code)
	require.Equal(t, codes.Error, spans[1].Status.Code)
}

// whatTracingCosts are the ways to append without a trace, and with one.
var whatTracingCosts = []struct {
	name     string
	provider trace.TracerProvider
	traced   bool
}{
	{"off", nil, false},
	{"does nothing", noop.NewTracerProvider(), false},
	{"on, not of a trace", sdk.NewTracerProvider(), false},
	{"off, of a trace", nil, true},
	{"on, of a trace", sdk.NewTracerProvider(), true},
}

// TestUntracedAppendAllocatesNoMore compares them with tracing off.
func TestUntracedAppendAllocatesNoMore(t *testing.T) {
	db, log := open(t, store.Options{Synchronous: "NORMAL"})
	for range 300 { // from then on every position and version needs memory
		_, err := add(t, db, log, event("1"))
		require.NoError(t, err)
	}
	allocs := map[bool][]float64{}
	for _, way := range whatTracingCosts {
		log.Trace(way.provider)
		ctx := t.Context()
		if way.traced {
			ctx = under(ctx, 1)
		}
		require.NoError(t, db.Update(ctx, func(tx *store.Tx) error {
			allocs[way.traced] = append(allocs[way.traced], testing.AllocsPerRun(200, func() {
				_, err := log.Append(ctx, tx, event("1"))
				require.NoError(t, err)
			}))
			return nil
		}))
	}
	for _, n := range allocs[false] {
		require.InDelta(t, allocs[false][0], n, 1)
	}
	for _, n := range allocs[true] { // the test sees what there is to see
		require.Greater(t, n, allocs[false][0]+4)
	}
}

// BenchmarkAppendTraced compares their times.
func BenchmarkAppendTraced(b *testing.B) {
	for _, way := range whatTracingCosts {
		b.Run(way.name, func(b *testing.B) {
			db, log := open(b, store.Options{Synchronous: "NORMAL"})
			log.Trace(way.provider)
			ctx := b.Context()
			if way.traced {
				ctx = under(ctx, 1)
			}
			b.ReportAllocs()
			require.NoError(b, db.Update(ctx, func(tx *store.Tx) error {
				for b.Loop() {
					if _, err := log.Append(ctx, tx, event("1")); err != nil {
						return err
					}
				}
				return nil
			}))
		})
	}
}
