package standalone

import (
	"context"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestUnsubscribedTypeIsReported: a type that no consumer has a route for, as after a typo. With
// a route that takes it there is no finding.
func TestUnsubscribedTypeIsReported(t *testing.T) {
	for _, types := range [][]string{{"OrderPlaced"}, {"OrderPlaced", "Order*"}} {
		dir := t.TempDir()
		n, err := node.Open(t.Context(), node.Options{Dir: dir, NoBroker: true})
		require.NoError(t, err)
		require.NoError(t, n.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: []consumer.Route{
			consumer.DoAny(types, func(context.Context, consumer.Event[[]byte]) error { return nil })}}))
		ctx, stop := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { ended <- n.Run(ctx) }()
		require.NoError(t, n.Update(ctx, func(tx *store.Tx) error {
			_, err := n.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "OrderPlcaed", Data: 1})
			return err
		}))
		require.NoError(t, n.WaitApplied(testkit.Limited(t), "mail", 1))
		stop()
		require.NoError(t, errors.Join(testkit.Receive(t, ended), n.Close()))
		out := call(t, t.Context(), "doctor --dir "+dir).stdout
		require.Equal(t, len(types) == 1, strings.Contains(out, "no consumer has a route for OrderPlcaed"), out)
	}
}

// TestDoctorTriesToWrite in the data directory and in the stream's, and leaves
// nothing there.
func TestDoctorTriesToWrite(t *testing.T) {
	enterWorkingDir(t, func(dir string) { createSettledDir(t, dir) })
	require.NoError(t, os.Mkdir("data/jetstream", 0o700))
	requireFinding(t, "doctor --dir data", "old has 1 dead event")
	require.NotContains(t, call(t, t.Context(), "doctor --dir data").stdout, health.SymptomReadOnly)
	require.NoError(t, os.Remove("data/jetstream"))
	require.NoError(t, os.WriteFile("data/jetstream", nil, 0o600))
	requireFinding(t, "doctor --dir data", health.SymptomReadOnly)
	require.NotContains(t, call(t, t.Context(), "doctor --dir data --nats-url nats://127.0.0.1:1").stdout, health.SymptomReadOnly, "the stream is elsewhere")
}
