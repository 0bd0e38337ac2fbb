package standalone

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"outlog/consumer"
	"outlog/examples/orders"
	"outlog/internal/base/observe"
	"outlog/internal/dev/testkit"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestOneTrace follows an order through a whole node, from a request that comes
// with a trace to an external effect of an event that a consumer appended.
func TestOneTrace(t *testing.T) {
	kept := tracetest.NewInMemoryExporter()
	provider := sdk.NewTracerProvider(sdk.WithSyncer(kept))
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), Migrations: []store.Migrations{orders.Migrations()}, TracerProvider: provider})
	require.NoError(t, err)
	defer n.Close()
	for _, o := range append(orders.Consumers(), packingConsumers(n)...) {
		require.NoError(t, n.Handle(o))
	}
	handler := shopHandler(n, provider)
	ctx, stop := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- n.Run(ctx) }()

	const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	order := httptest.NewRequest(http.MethodPost, "http://127.0.0.1/orders", strings.NewReader(`{"customer_id":"c1","lines":[{"sku":"tea","qty":1,"unit_price_cents":450}]}`))
	order.Header.Set("Content-Type", "application/json")
	order.Header.Set("traceparent", traceparent)
	answer := httptest.NewRecorder()
	handler.ServeHTTP(answer, order)
	require.Equal(t, http.StatusCreated, answer.Code)
	for _, c := range []string{orders.Inventory, orders.Notifications, "packing"} {
		require.NoError(t, n.WaitApplied(testkit.Limited(t), c, 1))
	}
	require.NoError(t, n.WaitApplied(testkit.Limited(t), "carrier", 2))
	require.NoError(t, n.Drain(testkit.Limited(t))) // all is published too
	stop()
	require.NoError(t, testkit.Receive(t, ran))

	names := map[trace.SpanID]string{observe.ParseTraceparent(traceparent).SpanID(): "client"}
	for _, s := range kept.GetSpans() {
		name := s.Name
		for _, a := range s.Attributes {
			if a.Key == semconv.MessagingConsumerGroupNameKey {
				name += " at " + a.Value.AsString()
			}
		}
		names[s.SpanContext.SpanID()] = name
		require.Equal(t, "0af7651916cd43dd8448eb211c80319c", s.SpanContext.TraceID().String())
	}
	var got []string
	for _, s := range kept.GetSpans() {
		got = append(got, names[s.Parent.SpanID()]+" > "+names[s.SpanContext.SpanID()])
	}
	require.ElementsMatch(t, []string{
		"client > POST /orders",
		"POST /orders > append OrderCreated",
		"append OrderCreated > publish OrderCreated",
		"append OrderCreated > apply OrderCreated at inventory",
		"append OrderCreated > apply OrderCreated at notifications",
		"append OrderCreated > apply OrderCreated at packing",
		"apply OrderCreated at packing > append ParcelPacked",
		"append ParcelPacked > publish ParcelPacked",
		"append ParcelPacked > do ParcelPacked at carrier",
	}, got)
}

// packingConsumers returns a consumer that appends events, and one with an external effect.
func packingConsumers(n *node.Node) []consumer.Options {
	return []consumer.Options{
		{Name: "packing", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.Apply(orders.TypeOrderCreated, func(ctx context.Context, tx *store.Tx, e consumer.Event[[]byte]) error {
				_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "parcel", AggregateID: e.AggregateID, Type: "ParcelPacked", Data: struct{}{}})
				return err
			})}},
		{Name: "carrier", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.Do("ParcelPacked", func(context.Context, consumer.Event[[]byte]) error { return nil })}},
	}
}
