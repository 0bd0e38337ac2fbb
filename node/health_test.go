package node_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/internal/health/rules"
	"outlog/node"
	"outlog/relay"
	"outlog/store"
)

func eventuallyNotReady(t *testing.T, n *node.Node, want string) {
	t.Helper()
	require.Eventually(t, func() bool { return strings.Contains(strings.Join(n.NotReady(t.Context()), "\n"), want) }, testkit.Limit, 5*time.Millisecond, "%v", n.NotReady(t.Context()))
}

func eventuallyReady(t *testing.T, n *node.Node) {
	t.Helper()
	require.Eventually(t, func() bool { return len(n.NotReady(t.Context())) == 0 }, testkit.Limit, 5*time.Millisecond, "%v", n.NotReady(t.Context()))
}

// TestReadinessNamesAStuckHandler blocks a handler inside its transaction.
func TestReadinessNamesAStuckHandler(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	o := recorder("a", "Placed")
	o.Routes = []consumer.Route{consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[placed]) error {
		<-release
		return nil
	})}
	n, _ := start(t, node.Options{}, o)
	eventuallyReady(t, n)
	a := appendOne(t, n, "1", "Placed", 1)
	eventuallyNotReady(t, n, "a has been handling Placed "+a.ID)
	close(release)
	eventuallyReady(t, n)
}

// TestReadinessNamesAnOutage: an outage stalls a consumer after 30 s, even with a single event.
func TestReadinessNamesAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		down.Store(true)
		o := recorder("a", "Placed")
		o.Routes = []consumer.Route{consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[placed]) error {
			if down.Load() {
				return consumer.Outage(errors.New("warehouse does not answer"))
			}
			return nil
		})}
		n, _ := start(t, node.Options{NoBroker: true}, o)
		appendOne(t, n, "1", "Placed", 3)
		time.Sleep(29 * time.Second)
		require.Empty(t, n.NotReady(t.Context()))
		time.Sleep(2*time.Second + rules.CheckInterval)
		require.Equal(t, []string{"a has failed every attempt since 00:00 UTC (warehouse does not answer); 1 event is waiting"}, n.NotReady(t.Context()))
		down.Store(false)
		require.NoError(t, n.Drain(t.Context()))
		synctest.Wait() // Drain returns at the commit, and the consumer counts its success just after it.
		require.Empty(t, n.Health(t.Context()))
	})
}

// TestConsumerWithOnlyDeadEventsIsAllFailing: when every event has died, none is waiting, so nothing is stalled. But if nothing gets
// through for five minutes, the consumer is shut out.
func TestConsumerWithOnlyDeadEventsIsAllFailing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := recorder("a", "Placed")
		o.MaxAttempts = 1
		o.Routes = []consumer.Route{consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[placed]) error {
			return errors.New("poison")
		})}
		n, _ := start(t, node.Options{NoBroker: true}, o)
		for i := range 20 {
			appendOne(t, n, fmt.Sprint(i), "Placed", 1)
		}
		time.Sleep(time.Minute)
		list := n.Health(t.Context())
		require.Len(t, list, 1)
		require.Equal(t, "a has 20 dead events, the first of order/0: poison", list[0].String())
		require.False(t, list[0].NotReady)

		time.Sleep(rules.LongFailureTime)
		require.Equal(t, []string{"a has accepted none of its last 10 events or more (the last attempt: poison)"}, n.NotReady(t.Context()))
	})
}

// TestOrdersGoOnWithoutBroker makes the stream's directory unusable: the node
// says so, orders and local consumers go on, and the stream catches up.
func TestOrdersGoOnWithoutBroker(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "jetstream")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	n, _ := start(t, node.Options{Dir: dir}, recorder("a", "Placed"))
	eventuallyNotReady(t, n, "broker: ")
	waitApplied(t, n, "a", appendOne(t, n, "1", "Placed", 1).Position)
	require.NoError(t, os.Remove(file))
	eventuallyReady(t, n)
	requireStreamAgrees(t, n)
}

// TestIdleConsumersSeeTheStreamAgain: no event has to come for that.
func TestIdleConsumersSeeTheStreamAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "jetstream")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	n, _ := start(t, node.Options{Dir: dir}, recorder("a", "Placed"), recorder("b", "Placed"))
	without := func(want int) {
		require.Eventually(t, func() bool {
			got := 0
			for _, c := range n.Status().Consumers {
				if c.Engine.SourceDown {
					got++
				}
			}
			return got == want
		}, testkit.Limit, 5*time.Millisecond)
	}
	without(2)
	require.NoError(t, os.Remove(file))
	without(0)
}

// TestStuckHandlerDoesNotHoldUpTheStop: a handler that never returns is named,
// and Run and Close end within the drain time with an error.
func TestStuckHandlerDoesNotHoldUpTheStop(t *testing.T) {
	testkit.OnlyInCI(t)
	t.Parallel()
	release := make(chan struct{})
	defer close(release)
	entered := make(chan struct{})
	o := recorder("a", "Placed")
	o.Routes = []consumer.Route{consumer.Apply("Placed", func(context.Context, *store.Tx, consumer.Event[placed]) error {
		close(entered)
		<-release
		return nil
	})}
	n, err := node.Open(t.Context(), node.Options{Dir: t.TempDir(), DrainTimeout: 50 * time.Millisecond})
	require.NoError(t, err)
	require.NoError(t, n.Handle(o))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	a := appendOne(t, n, "1", "Placed", 1)
	testkit.Receive(t, entered)
	cancel()
	err = testkit.Receive(t, done)
	require.ErrorIs(t, err, consumer.ErrStuck)
	require.ErrorContains(t, err, a.ID)
	require.ErrorIs(t, n.Close(), consumer.ErrStuck)
}

// TestNewDatabaseBesideOldStream: another database's stream does not keep the new one from
// publishing.
func TestNewDatabaseBesideOldStream(t *testing.T) {
	t.Parallel()
	dir := dirWithFiveEvents(t)
	for _, suffix := range []string{"", "-wal", "-shm"} {
		if err := os.Remove(node.DatabasePath(dir) + suffix); err != nil {
			require.ErrorIs(t, err, os.ErrNotExist)
		}
	}
	n, _ := start(t, node.Options{Dir: dir}, recorder("a", "Placed"))
	waitApplied(t, n, "a", appendOne(t, n, "1", "Placed", 1).Position)
	requireStreamAgrees(t, n)
}

// TestLostStreamIsNoticedWithoutAppends deletes the stream under an idle node.
func TestLostStreamIsNoticedWithoutAppends(t *testing.T) {
	dir := t.TempDir()
	n, _ := start(t, node.Options{Dir: dir, Relay: relay.Options{Poll: 10 * time.Millisecond}}, recorder("a", "Placed"))
	waitApplied(t, n, "a", appendOne(t, n, "1", "Placed", 1).Position)
	requireStreamAgrees(t, n)
	require.NoError(t, n.Broker().Publisher().Recreate(t.Context(), 1))
	require.Eventually(t, func() bool { return n.Status().Relay.Reconciled > 0 }, testkit.Limit, 5*time.Millisecond)
	requireStreamAgrees(t, n)
}

func TestAdviceGetsPastTheEventOfAnApplyOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var appliedIDs []string
		var refusedID atomic.Value
		o := recorder("a", "Placed")
		o.Routes = []consumer.Route{consumer.Apply("Placed", func(_ context.Context, _ *store.Tx, e consumer.Event[placed]) error {
			if e.AggregateID == "refused" {
				refusedID.Store(e.ID)
				return consumer.Outage(errors.New("no such warehouse"))
			}
			appliedIDs = append(appliedIDs, e.AggregateID)
			return nil
		})}
		n, _ := start(t, node.Options{NoBroker: true}, o)
		appendOne(t, n, "refused", "Placed", 1)
		appendOne(t, n, "next", "Placed", 1)
		time.Sleep(rules.StallTimeout + 2*rules.CheckInterval)

		reasons := n.Health(t.Context())
		require.Len(t, reasons, 1)
		require.Contains(t, reasons[0].Advice, refusedID.Load())
		require.Contains(t, reasons[0].Advice, "outlog targets reset a --to 1")

		require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
			_, err := consumer.RequestReset(t.Context(), tx, "a", consumer.ResetRequest{To: "1"}, tx.Now())
			return err
		}))
		require.NoError(t, n.Drain(t.Context()))
		require.Equal(t, []string{"next"}, appliedIDs)
	})
}
