// Package cloudevents reads outlog's stream with the CloudEvents SDK for Go. It
// is a module of its own, so that the SDK is no dependency of outlog.
package cloudevents

import (
	"testing"
	"time"

	binding "github.com/cloudevents/sdk-go/protocol/nats_jetstream/v2"
	cloudevents "github.com/cloudevents/sdk-go/v2/binding"
	"github.com/nats-io/nats.go"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
)

const token = "0123456789abcdef"

// TestRead: what a client pulls is, for the SDK, a valid event in binary
// mode with the attributes that were appended.
func TestRead(t *testing.T) {
	n := outlogtest.New(t, outlogtest.With(node.Options{NATS: broker.NATS{Listen: "127.0.0.1:0", Token: token}}))
	e := n.MustAppend(
		outbox.Event{AggregateType: "order", AggregateID: "42", Type: "OrderPlaced", Data: map[string]any{"sku": "tea"},
			Headers: map[string]string{"traceparent": "00-1"}},
		outbox.Event{AggregateType: "order", AggregateID: "42", Type: "OrderPrinted", ContentType: "text/plain", Payload: []byte("two lines\n")})
	n.Drain(t.Context())

	conn, err := nats.Connect("nats://"+n.Broker().Listening(), nats.UserInfo("outlog", token))
	require.NoError(t, err)
	defer conn.Close()
	js, err := conn.JetStream()
	require.NoError(t, err)
	sub, err := js.PullSubscribe("outlog.>", "reader", nats.BindStream(n.Broker().StreamName()))
	require.NoError(t, err)
	next := func() *nats.Msg {
		msgs, err := sub.Fetch(1, nats.MaxWait(10*time.Second))
		require.NoError(t, err)
		return msgs[0]
	}

	msg := next()
	got, err := cloudevents.ToEvent(t.Context(), binding.NewMessage(msg))
	require.NoError(t, err)
	require.NoError(t, got.Validate())
	require.Equal(t, cloudevents.EncodingBinary, binding.NewMessage(msg).ReadEncoding())
	record, err := n.Log().Get(t.Context(), e[0].ID)
	require.NoError(t, err)
	require.Equal(t, e[0].ID, got.ID())
	require.Equal(t, "OrderPlaced", got.Type())
	require.Equal(t, "42", got.Subject())
	require.Equal(t, "outlog/"+n.Log().ID()+"/order", got.Source())
	require.Equal(t, "application/json", got.DataContentType())
	require.Equal(t, record.CreatedAt, got.Time())
	require.Empty(t, got.Extensions()) // outlog's own headers are not CloudEvents attributes
	var data map[string]string
	require.NoError(t, got.DataAs(&data))
	require.Equal(t, map[string]string{"sku": "tea"}, data)

	msg = next()
	got, err = cloudevents.ToEvent(t.Context(), binding.NewMessage(msg))
	require.NoError(t, err)
	require.NoError(t, got.Validate())
	require.Equal(t, "text/plain", got.DataContentType())
	require.Equal(t, []byte("two lines\n"), got.Data())
}
