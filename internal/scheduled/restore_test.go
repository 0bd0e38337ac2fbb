package scheduled_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
)

// hourClock stands still at a full hour of today.
type hourClock struct {
	start time.Time
	hour  atomic.Int64
}

func (c *hourClock) now() time.Time { return c.start.Add(time.Duration(c.hour.Load()) * time.Hour) }

func start(t *testing.T, opts node.Options, consumers ...consumer.Options) *node.Node {
	t.Helper()
	template, err := dbtemplate.CreateIfMissing(t.Context(), node.DatabasePath(opts.Dir))
	require.NoError(t, err)
	opts.Engine.Template = template
	n, err := node.Open(t.Context(), opts)
	require.NoError(t, err)
	t.Cleanup(func() { _ = n.Close() })

	for _, c := range consumers {
		require.NoError(t, n.Handle(c))
	}
	require.NoError(t, n.Start(t.Context()))
	return n
}

// TestReceiverGetsEachRunOnceAcrossARestore, and its own schedule of the same type ignores them.
func TestReceiverGetsEachRunOnceAcrossARestore(t *testing.T) {
	t.Parallel()
	token := strings.Repeat("secret", 6)

	// Each case completes the sender's options, and starts the receiver.
	cases := map[string]func(t *testing.T, sender *node.Options, startReceiver func(node.Options) *node.Node, receiver node.Options){
		"subscriber": func(t *testing.T, sender *node.Options, startReceiver func(node.Options) *node.Node, receiver node.Options) {
			address := testkit.FreeAddress(t)
			sender.NoBroker = false
			sender.NATS = broker.NATS{Name: "shop", Listen: address, Token: token}
			receiver.Subscribe = []node.Subscription{
				{Name: "shop", Start: consumer.Beginning, NATS: broker.NATS{URL: "nats://" + address, Token: token}},
			}
			startReceiver(receiver)
		},
		"headquarters": func(t *testing.T, sender *node.Options, startReceiver func(node.Options) *node.Node, receiver node.Options) {
			receiver.Hub = "127.0.0.1:0"
			receiver.KeepIDs = true
			hq := startReceiver(receiver)
			join, err := headquarters.Add(t.Context(), hq.Store().Engine(), headquarters.Invitation{Site: "shop", URL: "wss://" + hq.Engine().HubAddress()})
			require.NoError(t, err)
			sender.Join = join.Reveal()
		},
	}

	for name, connect := range cases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := testkit.Limited(t)
			clock := hourClock{start: time.Now().Truncate(time.Hour).Add(-5 * time.Hour)}
			options := func() node.Options {
				opts := polling("@every 1h")
				opts.Dir, opts.Now = t.TempDir(), clock.now
				return opts
			}
			var atSender, atReceiver, audit job
			var receiver *node.Node
			senderOptions := options()
			connect(t, &senderOptions, func(opts node.Options) *node.Node {
				receiver = start(t, opts, doRoute("jobs", atReceiver.handle), withRoutes("audit", routesOfEachKind["DoAny"](&audit)))
				return receiver
			}, options())
			sender := start(t, senderOptions, doRoute("jobs", atSender.handle))
			awaitBothRunsOf := func(hour int) {
				clock.hour.Store(int64(hour))
				require.NoError(t, sender.Drain(ctx))
				require.Eventually(t, func() bool {
					return receiver.Drain(ctx) == nil && len(audit.ids.all()) >= 2*hour
				}, testkit.Limit, 10*time.Millisecond)
			}

			awaitBothRunsOf(1)
			backup := filepath.Join(t.TempDir(), "backup.db")
			require.NoError(t, sender.Store().Backup(ctx, backup))
			awaitBothRunsOf(2)
			require.NoError(t, sender.Close())

			senderOptions.Dir = t.TempDir()
			require.NoError(t, os.Rename(backup, node.DatabasePath(senderOptions.Dir)))
			sender = start(t, senderOptions, doRoute("jobs", atSender.handle))
			require.NoError(t, sender.Drain(ctx))
			awaitBothRunsOf(3)

			ids := atSender.ids.all()
			require.Len(t, ids, 4)
			require.Equal(t, ids[1], ids[2], "the lost run has the same id again")
			require.Len(t, atReceiver.ids.all(), 3, "only its own runs")
			require.ElementsMatch(t, append([]string{ids[0], ids[1], ids[3]}, atReceiver.ids.all()...), audit.ids.all())
		})
	}
}

// TestGoingBackAndForward uses a release without schedules, whose node ignores their tables as version 0.10 does.
func TestGoingBackAndForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		var clock skippingClock
		var waiting job
		failing := failingJob(consumer.Permanent(errDevice))
		withSchedule := polling("@hourly")
		withSchedule.Now = clock.now
		consumers := []outlogtest.Option{handling(doRoute("failing", failing.handle)), handling(doRoute("waiting", waiting.handle))}
		n := outlogtest.New(t, append(consumers, outlogtest.With(withSchedule))...)
		require.NoError(t, manage.Pause(ctx, n.Node, "waiting", ""))
		for range 2 {
			clock.skip(time.Hour)
			n.Drain(ctx)
		}

		n.Deploy(ctx, append(consumers, outlogtest.With(node.Options{NoBroker: true, Now: clock.now, Logger: slog.New(slog.DiscardHandler)}))...)
		clock.skip(3 * time.Hour)
		n.Drain(ctx)
		require.Len(t, failuresOf(t, n.Node), 1, "the last failed run is an ordinary dead letter")

		failing.repair()
		n.Deploy(ctx, append(consumers, outlogtest.With(withSchedule))...)
		require.NoError(t, manage.Resume(ctx, n.Node, "waiting"))
		n.Drain(ctx)

		require.Equal(t, []string{"05:00"}, failing.succeeded.all())
		require.Equal(t, []string{"05:00"}, waiting.succeeded.all())
		require.Empty(t, failuresOf(t, n.Node))
	})
}

func TestChangedScheduleWaitsForItsNextTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var job job
		opts := polling("30 2 * * *")
		opts.Dir = t.TempDir()
		require.NoError(t, start(t, opts, doRoute("jobs", job.handle)).Close())
		time.Sleep(2*day + 4*time.Hour)

		opts.Schedules[0].Cron = "0 3 * * *"
		n := start(t, opts, doRoute("jobs", job.handle))
		require.NoError(t, n.Drain(context.Background()))

		require.Empty(t, job.succeeded.all())
		require.Equal(t, "2000-01-04 03:00", n.Status().Schedules[0].Next.Format("2006-01-02 15:04"))
	})
}
