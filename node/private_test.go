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
	"outlog/internal/host"
	"outlog/node"
)

// TestEventsAreSyncedBeforeTheyLeave blocks a sync at NORMAL, where Update does not wait for
// it: neither an external effect nor a stream with readers may reveal an event before it is
// synced. Effects in the database may come earlier.
func TestEventsAreSyncedBeforeTheyLeave(t *testing.T) {
	for name, nats := range map[string]broker.NATS{
		"private stream":      {},
		"stream with readers": {Listen: "127.0.0.1:0", Token: readerToken},
	} {
		t.Run(name, func(t *testing.T) {
			isPrivate := nats.Listen == ""
			var syncsBlocked atomic.Bool
			syncs, release := make(chan struct{}, 100), make(chan struct{})
			blockSync := failpoint.At(failpoint.StoreSync, 0, func() error {
				if syncsBlocked.Load() {
					syncs <- struct{}{}
					<-release
				}
				return nil
			})

			mailed := make(chan struct{}, 2)
			sendMail := consumer.Do("Placed", func(context.Context, consumer.Event[placed]) error {
				mailed <- struct{}{}
				return nil
			})
			mailer := consumer.Options{Name: "mailer", Start: consumer.Beginning, Routes: []consumer.Route{sendMail}}
			options := node.Options{Engine: host.Options{Failpoint: blockSync}, Synchronous: "NORMAL", NATS: nats}
			n, _ := start(t, options, recorder("a", "Placed"), mailer)
			unblockSyncs := sync.OnceFunc(func() { close(release) })
			t.Cleanup(unblockSyncs) // before the node is stopped

			// The first event shows that the mailer and the relay are running.
			appendOne(t, n, "x", "Placed", 1)
			testkit.Receive(t, mailed)
			require.Eventually(t, func() bool { return n.Status().Relay.Position == 1 }, testkit.Limit, time.Millisecond)

			// The second event is committed, but cannot be synced.
			syncsBlocked.Store(true)
			appendOne(t, n, "y", "Placed", 1)
			if isPrivate {
				require.NoError(t, n.WaitApplied(testkit.Limited(t), "a", 2))
			}
			select { // the relay's or the mailer's: one syncs, and the other waits for it
			case <-syncs:
			case <-mailed:
				t.Fatal("an external effect came before its event was synced")
			}

			published := func() uint64 {
				tail, err := n.Broker().Tail(t.Context())
				require.NoError(t, err)
				return tail.LastSeq
			}
			if isPrivate {
				require.Eventually(t, func() bool { return published() == 2 }, testkit.Limit, time.Millisecond,
					"without readers the stream does not wait")
			} else {
				require.EqualValues(t, 1, published())
			}

			// After the sync, it is mailed too.
			unblockSyncs()
			testkit.Receive(t, mailed)
			require.NoError(t, n.WaitApplied(testkit.Limited(t), "a", 2))
		})
	}
}
