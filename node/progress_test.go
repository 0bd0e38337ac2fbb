package node_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/health"
	"outlog/internal/host"
	"outlog/node"
	"outlog/store"
)

// TestBlockedLoopIsNotReady: a loop that hangs anywhere is detected because waiting
// events do not move. Nothing is reported before that is certain, or after the loop
// resumes.
func TestBlockedLoopIsNotReady(t *testing.T) {
	for point, want := range map[string]string{
		"relay.before-publish":   "relay: nothing was published for ",
		"consumer.after-commit":  "a has received nothing since ",
		"consumer.after-handler": "database: a write has been running for ", // and the writer with it
	} {
		t.Run(point, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var hangs atomic.Bool
				release := make(chan struct{})
				n, _ := start(t, node.Options{Engine: host.Options{Failpoint: func(at string) error {
					if at == point && hangs.Load() {
						<-release
					}
					return nil
				}}}, recorder("a", "Placed"))
				appendOne(t, n, "1", "Placed", 1)
				require.NoError(t, n.Drain(t.Context()))
				time.Sleep(time.Minute) // of idleness, which is no reason
				require.Empty(t, n.NotReady(t.Context()))

				hangs.Store(true)
				appendOne(t, n, "2", "Placed", 1) // the loop hangs before or after it
				time.Sleep(time.Second)
				if point != "consumer.after-handler" { // appends are blocked now
					require.Empty(t, n.NotReady(t.Context()))
					appendOne(t, n, "3", "Placed", 1)
					time.Sleep(20 * time.Second)
					require.Empty(t, n.NotReady(t.Context()), "it may still come")
				}
				time.Sleep(20 * time.Second)
				reasons := n.NotReady(t.Context())
				require.NotEmpty(t, reasons)
				require.Contains(t, reasons[0], want)

				close(release)
				require.NoError(t, n.Drain(t.Context()))
				require.Empty(t, n.NotReady(t.Context()))
			})
		})
	}
}

// TestOneFailingEventIsReady: a single failing event is a warning, which needs attention after
// five minutes. It never makes the node not ready, nor does its death.
func TestOneFailingEventIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		no := errors.New("no such warehouse\nin the list")
		n, _ := start(t, node.Options{}, failingRecorder("a", consumer.RetryAfter(6*time.Minute, no), consumer.Permanent(no)))
		appendOne(t, n, "17", "Placed", 1)
		after := func(d time.Duration, level health.Level, text string) {
			time.Sleep(d)
			list := n.Health(t.Context())
			require.Len(t, list, 1)
			require.Equal(t, text, list[0].String())
			require.Equal(t, level, list[0].Level())
		}
		after(4*time.Minute, health.OK, "a has 1 failing event, of order/17: no such warehouse")
		after(90*time.Second, health.Degraded, "a has 1 failing event, of order/17: no such warehouse")
		after(time.Minute, health.Degraded, "a has 1 dead event, of order/17: no such warehouse")
	})
}

// TestPausedByAPersonIsReady: the node is ready even while events wait.
func TestPausedByAPersonIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := start(t, node.Options{}, recorder("a", "Placed"))
		pause := func(on bool) {
			require.NoError(t, n.Update(t.Context(), func(tx *store.Tx) error {
				_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = ?, generation = generation + 1`, on)
				return err
			}))
			time.Sleep(5 * time.Second)
		}
		require.NoError(t, n.Drain(t.Context()))
		pause(true)
		last := appendOne(t, n, "1", "Placed", 1)
		time.Sleep(time.Minute)
		require.Empty(t, n.NotReady(t.Context()))
		pause(false)
		require.NoError(t, n.WaitApplied(t.Context(), "a", last.Position))
	})
}
