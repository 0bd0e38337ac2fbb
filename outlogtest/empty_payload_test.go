package outlogtest_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/outlogtest"
)

// If a handler's input changed with an upgrade, its repeat could append a second, different event.
func TestHandlerGetsEmptyPayloadAsNil(t *testing.T) {
	payloads := make(chan []byte, 1)
	route := consumer.DoAny([]string{"Pinged"}, func(_ context.Context, e consumer.Event[[]byte]) error {
		payloads <- e.Data
		return nil
	})
	n := outlogtest.New(t, outlogtest.Handle(consumer.Options{Name: "echo", Start: consumer.Beginning, Routes: []consumer.Route{route}}))

	n.MustAppend(outbox.Event{AggregateType: "host", AggregateID: "1", Type: "Pinged", ContentType: "text/plain", Payload: []byte{}})

	require.Nil(t, <-payloads)
}
