package status

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/cli/locate"
	"outlog/internal/engine/dispatch"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// TestSavedHealth: a node that serves no HTTP has the same verdict from outside as it has itself. Once it has
// stopped, what is unfinished still shows.
func TestSavedHealth(t *testing.T) {
	no := errors.New("no")
	for name, c := range map[string]struct {
		result           error
		pause            bool
		running, stopped string
	}{
		"delivered": {nil, false, health.Healthy, health.Healthy},
		"postponed": {consumer.Later(no, time.Hour), false, health.Healthy, health.Healthy},
		"failing":   {no, false, health.Failing, health.Failing},
		"dead":      {consumer.Permanent(no), false, "dead events", "dead events"},
		"paused":    {no, true, health.Paused, health.Paused},
		"no worker": {errNoWorker, false, health.Stalled, "not recovered"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := locate.Log{Path: t.TempDir()}
				n, stop := runOneEvent(t, log, c.result)
				time.Sleep(time.Second)
				if c.pause {
					_, err := admin.Pause(t.Context(), n.Store().Engine(), "mail", "")
					require.NoError(t, err)
				}
				time.Sleep(time.Minute)
				require.Equal(t, c.running, health.ConsumerVerdict(n.Health(t.Context()), "mail").State)
				require.Equal(t, c.running, stateOf(t, log))
				stop()
				require.Equal(t, c.stopped, stateOf(t, log))
			})
		})
	}
}

// errNoWorker makes runOneEvent start no call at all.
var errNoWorker = errors.New("no worker")

// runOneEvent runs a node with one event, whose handler returns result.
func runOneEvent(t *testing.T, log locate.Log, result error) (n *node.Node, stop func()) {
	n, err := node.Open(t.Context(), node.Options{Dir: log.Path, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	o := consumer.Options{Name: "mail", Start: consumer.Beginning, MaxAttempts: 100,
		Routes: []consumer.Route{consumer.Do("Placed", func(context.Context, consumer.Event[int]) error { return result })}}
	if result == errNoWorker {
		schedule := dispatch.Schedule{Concurrency: 1, Batch: 1, MaxAttempts: 1, BackoffMin: time.Second, BackoffMax: time.Hour}
		o.Routes[0] = consumer.Dispatched(&dispatch.Settings{Schedule: schedule, Capacity: func() int { return 0 }})
	}
	require.NoError(t, n.Handle(o))
	require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
		_, err := n.Append(t.Context(), tx, outbox.Event{AggregateType: "order", AggregateID: "1", Type: "Placed", Data: 1})
		return err
	}))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- n.Run(ctx) }()
	return n, func() {
		cancel()
		require.NoError(t, errors.Join(<-ended, n.Close()))
	}
}

func stateOf(t *testing.T, log locate.Log) string {
	db, err := log.OpenReader(t.Context())
	require.NoError(t, err)
	defer db.Close()
	d, err := Read(t.Context(), db, Request{Log: log})
	require.NoError(t, err)
	return health.ConsumerVerdict(d.Health, "mail").State
}
