package scheduled_test

import (
	"context"
	"maps"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/headquarters"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/schedule"
	"outlog/store"
)

func TestRepeatedRunGivesItsEventsTheSameIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		renewed := event.Define[int]("subscription", "Renewed")
		var clock skippingClock
		var keys list[string]
		open := func(dir string) *node.Node {
			opts := polling(eachNight)
			opts.Dir, opts.Now = dir, clock.now
			n := start(t, opts)
			bill := pollDue.Apply(func(ctx context.Context, tx *store.Tx, _ run) error {
				_, err := n.Append(ctx, tx, renewed.Event("7", 900))
				return err
			})
			charge := renewed.Do(func(_ context.Context, e consumer.Event[int]) error {
				keys.add(e.ID)
				return nil
			})
			require.NoError(t, n.Handle(withRoutes("billing", bill)))
			require.NoError(t, n.Handle(withRoutes("bank", charge)))
			return n
		}
		original, restored := open(t.TempDir()), t.TempDir()
		require.NoError(t, original.Store().Backup(t.Context(), filepath.Join(restored, "outlog.db")))
		clock.skip(3 * time.Hour)
		require.NoError(t, original.Drain(t.Context()))
		require.NoError(t, original.Close())

		clock.skip(9 * time.Hour)
		require.NoError(t, open(restored).Drain(t.Context()))

		charges := keys.all()
		require.Len(t, charges, 2)
		require.Equal(t, charges[0], charges[1])
	})
}

func TestEarlierRunsStayRunsUnderAnotherName(t *testing.T) {
	cases := []struct {
		name, before, after string
		isFromVersion011    bool
	}{
		{name: "the first name after version 0.11", after: "orders", isFromVersion011: true},
		{name: "another name", before: "shop", after: "orders"},
		{name: "no name any more", before: "shop"},
	}

	for _, c := range cases {
		inVirtualTime(t, c.name, func(t *testing.T) {
			var clock skippingClock
			named := func(service string) outlogtest.Option {
				opts := polling(eachNight)
				opts.Now, opts.NoBroker, opts.NATS.Name = clock.now, false, service
				return outlogtest.With(opts)
			}
			mail := failingJob(consumer.Permanent(errDevice))
			n := outlogtest.New(t, named(c.before), handling(doRoute("mail", mail.handle)))
			for range 3 {
				clock.skip(day)
				n.Drain(t.Context())
			}
			if c.isFromVersion011 {
				execute(t, n.Node, `UPDATE outlog_schedules SET owners = '[]'`)
			}

			var text job
			mail.repair()
			n.Deploy(t.Context(), named(c.after), handling(doRoute("mail", mail.handle)), handling(doRoute("text", text.handle)))
			n.Drain(t.Context())
			require.Len(t, text.ids.all(), 1, "a new consumer skips the stale runs")

			clock.skip(day)
			n.Drain(t.Context())
			require.Len(t, mail.ids.all(), 1, "the next run replaces the dead one")
		})
	}
}

func TestExplainNamesTheSuccessorOfAStaleRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var first job
		n := outlogtest.New(t, outlogtest.With(polling(eachMinute)), handling(doRoute("first", first.handle)))
		time.Sleep(150 * time.Second)
		skipAll := func(ctx context.Context, _ run) error {
			consumer.Report(ctx, consumer.Response{Skipped: true})
			return nil
		}
		require.NoError(t, n.Handle(doRoute("late", skipAll)))
		n.Drain(t.Context())
		explain := func(eventID string) string {
			detail, err := admin.ExplainEvent(t.Context(), n.Store().Engine(), eventID)
			require.NoError(t, err)
			return detail.Consumers[1].Explanation.Text(time.Now())
		}

		require.Contains(t, explain(first.ids.all()[0]), "schedule poll has a later run")
		require.Equal(t, "its handler has skipped it", explain(first.ids.all()[1]))
	})
}

func TestHeadquartersHandlesItsOwnEventWithASitesHeaders(t *testing.T) {
	t.Parallel()
	ctx := testkit.Limited(t)
	tillClosed := event.Define[int]("till", "TillClosed")
	var report job

	opts := polling("@yearly")
	opts.Dir, opts.Hub, opts.KeepIDs = t.TempDir(), "127.0.0.1:0", true
	frozen := time.Now()
	opts.Now = func() time.Time { return frozen }
	hq := start(t, opts, doRoute("report", report.handle))
	startReport := tillClosed.Apply(func(ctx context.Context, tx *store.Tx, e consumer.Event[int]) error {
		own := pollDue.Event("poll", schedule.Run{At: time.Date(2000, 1, 1, 18, 0, 0, 0, time.UTC)})
		own.Headers = maps.Clone(e.Headers)
		_, err := hq.Append(ctx, tx, own)
		return err
	})
	require.NoError(t, hq.Handle(withRoutes("tills", startReport)))

	join, err := headquarters.Add(ctx, hq.Store().Engine(), headquarters.Invitation{Site: "shop", URL: "wss://" + hq.Engine().HubAddress()})
	require.NoError(t, err)
	shop := start(t, node.Options{Dir: t.TempDir(), Logger: opts.Logger, Join: join.Reveal()})
	require.NoError(t, shop.Update(ctx, func(tx *store.Tx) error {
		_, err := shop.Append(ctx, tx, pollDue.Event("poll", schedule.Run{}), tillClosed.Event("1", 120))
		return err
	}))
	require.Eventually(t, func() bool { return count(t, hq, `SELECT count(*) FROM outbox`) == 3 }, testkit.Limit, 10*time.Millisecond)
	require.NoError(t, hq.Drain(ctx))

	require.Equal(t, []string{"18:00"}, report.succeeded.all(), "only the site's own run is skipped")
}
