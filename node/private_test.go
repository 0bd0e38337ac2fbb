package node_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/dev/testkit"
	"outlog/node"
)

// TestEventsAreSyncedBeforeTheyLeave holds the disk up at NORMAL, where Update does not wait for
// it: neither an external effect nor a stream with readers may reveal an event before it is
// synced. Effects in the database may come earlier.
func TestEventsAreSyncedBeforeTheyLeave(t *testing.T) {
	for name, nats := range map[string]broker.NATS{"private stream": {}, "stream with readers": {Listen: "127.0.0.1:0", Token: readerToken}} {
		t.Run(name, func(t *testing.T) {
			var held atomic.Bool
			syncs, release := make(chan struct{}, 100), make(chan struct{})
			hold := failpoint.At(failpoint.StoreSync, 0, func() error {
				if held.Load() {
					syncs <- struct{}{}
					<-release
				}
				return nil
			})
			told := make(chan struct{}, 2)
			n, _ := start(t, node.Options{Failpoint: hold, Synchronous: "NORMAL", NATS: nats}, recorder("a", "Placed"),
				consumer.Options{Name: "mailer", Start: consumer.Beginning, Routes: []consumer.Route{consumer.Do("Placed", func(context.Context, consumer.Event[placed]) error {
					told <- struct{}{}
					return nil
				})}})
			goOn := sync.OnceFunc(func() { close(release) })
			t.Cleanup(goOn) // before the node is stopped
			appendOne(t, n, "x", "Placed", 1)
			testkit.Receive(t, told)
			require.Eventually(t, func() bool { return n.Status().Relay.Position == 1 }, testkit.Limit, time.Millisecond)

			held.Store(true)
			appendOne(t, n, "y", "Placed", 1)
			if nats.Listen == "" {
				require.NoError(t, n.WaitApplied(testkit.Limited(t), "a", 2))
			}
			select { // the relay's or the mailer's: one syncs, and the other waits for it
			case <-syncs:
			case <-told:
				t.Fatal("an external effect came before its event was synced")
			}
			published := func() uint64 {
				tail, err := n.Broker().Tail(t.Context())
				require.NoError(t, err)
				return tail.LastSeq
			}
			if nats.Listen == "" {
				require.Eventually(t, func() bool { return published() == 2 }, testkit.Limit, time.Millisecond, "without readers the stream does not wait")
			} else {
				require.EqualValues(t, 1, published())
			}
			goOn()
			testkit.Receive(t, told)
			require.NoError(t, n.WaitApplied(testkit.Limited(t), "a", 2))
		})
	}
}
