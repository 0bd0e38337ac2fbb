package subscription_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/base/failpoint"
	"outlog/internal/base/platform"
	"outlog/internal/dev/testkit"
	"outlog/internal/fleet/subscription"
	"outlog/internal/health"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

func TestSourceIsDown(t *testing.T) {
	runFixture(t, func(f *fixture) {
		stock := f.define("stock", "orders").start()
		time.Sleep(30 * time.Second)
		stock.append(job("own"))

		stock.requireState(subscription.Unreachable, "own")
		require.EqualValues(f, "problem", stock.reasons()[0].Severity)
		require.Empty(f, stock.NotReady(f.Context()))
		require.NoError(f, stock.Drain(f.Context()))

		orders := f.define("orders").start()
		orders.append(job("1"))
		stock.requireEffects("own", "1")
		require.Zero(f, *stock.status().Lag)

		orders.stop()
		stock.start()
		require.Nil(f, stock.status().Lag)
		require.NotNil(f, stock.status().LastContact)
	})
}

const shortStreamAge = time.Minute

func (f *fixture) startShortStream() *service {
	orders := f.define("orders")
	orders.opts.StreamMaxAge = shortStreamAge
	return orders.start()
}

func (s *service) lengthenAndRebuildStream() {
	s.opts.StreamMaxAge = 100 * day
	s.rebuildStream()
}

func TestStart(t *testing.T) {
	runFixture(t, func(f *fixture) {
		startAt := func(start consumer.Start, name string) *service {
			s := f.define(name, "orders")
			s.opts.Subscribe[0].Start = start
			return s.start()
		}
		orders := f.startShortStream()
		orders.append(job("expired"))
		time.Sleep(shortStreamAge)

		onEmptyStream := startAt(consumer.Now, "quiet")
		orders.append(job("1"))
		fromOldest, fromNow := startAt(consumer.Oldest, "stock"), startAt(consumer.Now, "mail")
		fromNow.stop()
		orders.append(job("2"))
		orders.lengthenAndRebuildStream()
		fromNow.start()

		onEmptyStream.requireEffects("1", "2")
		fromOldest.requireEffects("1", "2")
		fromNow.requireEffects("2")
		require.EqualValues(f, 1, fromOldest.status().Missing)
		require.EqualValues(f, 2, fromNow.status().Skipped)
	})
}

func TestBeginningWaitsIfTheStreamHasLostEvents(t *testing.T) {
	testkit.OnlyInCI(t)
	run := func(name string, test func(f *fixture, orders, stock *service)) {
		t.Run(name, func(t *testing.T) {
			runFixture(t, func(f *fixture) {
				orders := f.startShortStream()
				orders.append(job("expired"))
				time.Sleep(shortStreamAge)
				orders.append(job("1"))

				stock := f.define("stock", "orders").start()
				stock.requireState(subscription.Gap)
				require.Contains(f, stock.reasons()[0].Advice, "consumer.Oldest")
				test(f, orders, stock)
			})
		})
	}

	run("until a rebuild", func(_ *fixture, orders, stock *service) {
		orders.lengthenAndRebuildStream()
		stock.requireEffects("expired", "1")
	})
	run("until the gap is accepted", func(f *fixture, _, stock *service) {
		require.NoError(f, stock.accept(0))
		stock.requireEffects("1")
	})
	run("until it gets Oldest", func(_ *fixture, _, stock *service) {
		stock.opts.Subscribe[0].Start = consumer.Oldest
		stock.start().requireEffects("1")
	})
}

func TestGap(t *testing.T) {
	startWithGap := func(f *fixture) (orders, stock *service) {
		orders, stock = f.startShortStream(), f.define("stock", "orders").start()
		orders.append(job("1"))
		stock.stop()
		orders.append(job("missed"))
		time.Sleep(shortStreamAge)
		orders.append(job("3"), job("4"))

		stock.start().requireState(subscription.Gap, "1")
		require.Contains(f, stock.status().Reason, "the stream lacks at least 1 unread event before sequence 3,")
		require.EqualValues(f, 2, *stock.status().Lag)
		require.Contains(f, stock.reasons()[0].Advice, "StreamMaxAge raised to 1 day if")
		return orders, stock
	}

	t.Run("outlasts the messages, and a rebuild closes it", func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			orders, stock := startWithGap(f)
			time.Sleep(shortStreamAge)
			stock.start().requireState(subscription.Gap, "1")

			orders.lengthenAndRebuildStream()
			stock.requireEffects("1", "missed", "3", "4")
		})
	})
	t.Run("is accepted once", func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			orders, stock := startWithGap(f)
			require.NoError(f, stock.accept(0))
			require.ErrorContains(f, stock.accept(0), "nothing to accept")

			stock.start()
			orders.lengthenAndRebuildStream()
			stock.requireEffects("1", "3", "4")
			require.EqualValues(f, 1, stock.status().GivenUp)
			require.Zero(f, stock.status().UncountedGaps)
			require.Len(f, stock.column(`SELECT DISTINCT epoch FROM outlog_subscription_tallies`), 1)
		})
	})
	t.Run("is accepted up to a sequence", func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			_, stock := startWithGap(f)
			require.ErrorContains(f, stock.accept(40), "from 3 to 5")
			require.NoError(f, stock.accept(4))
			stock.requireEffects("1", "4")
		})
	})
}

func TestEmptyStream(t *testing.T) {
	startAfterExpiry := func(f *fixture, whileAway func(orders *service)) (orders, stock *service) {
		orders, stock = f.startShortStream(), f.define("stock", "orders").start()
		orders.append(job("1"))
		stock.stop()
		whileAway(orders)
		time.Sleep(shortStreamAge)

		stock.start().requireEffects("1")
		require.NoError(f, stock.Drain(f.Context()))
		return orders, stock
	}

	t.Run("has an unknown lag until a message shows the gap", func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			orders, stock := startAfterExpiry(f, func(orders *service) { orders.append(job("missed")) })
			require.Nil(f, stock.status().Lag)
			require.Equal(f, health.OK, stock.reasons()[0].Level())
			require.Contains(f, stock.reasons()[0].Detail, "may have expired")

			orders.append(job("3"))
			stock.requireState(subscription.Gap, "1")
			require.Greater(f, time.Since(stock.status().CaughtUpAt), shortStreamAge)
		})
	})
	t.Run("has no note once all is known to be read", func(t *testing.T) {
		testkit.OnlyWhole(t)
		runFixture(t, func(f *fixture) {
			orders, stock := startAfterExpiry(f, func(*service) {})
			require.Empty(f, stock.reasons())

			orders.rebuildStream()
			require.Nil(f, stock.status().Lag)

			orders.append(job("2"))
			stock.requireEffects("1", "2")
			require.Zero(f, *stock.status().Lag)
			require.Empty(f, stock.reasons())
		})
	})
}

func TestAnotherLog(t *testing.T) {
	runFixture(t, func(f *fixture) {
		production, stock := f.startPair()
		production.append(job("1"))
		production.stop()

		staging := f.define("orders").start()
		staging.append(job("other"))
		stock.requireState(subscription.OtherLog, "1")

		staging.stop()
		production.start()
		stock.requireEffects("1")

		production.stop()
		staging.start()
		require.NoError(f, stock.accept(0))
		stock.requireEffects("1", "other")
	})
}

func TestSourceOfAnOldVersion(t *testing.T) {
	runFixture(t, func(f *fixture) {
		orders := f.define("orders").start()
		orders.publishAsOldVersion(job("1"), timer("pending", day), timer("cancelled", day), cancellation("cancelled"))
		stock := f.define("stock", "orders").start()
		stock.requireState(subscription.NoTally)

		orders.start().append(job("2"))
		stock.requireEffects("1", "2")
	})
}

func TestCopyReceivesNothing(t *testing.T) {
	testkit.OnlyInCI(t)
	requireHeld := func(orders, stock *service) {
		orders.append(job("1"))
		stock.start()
		stock.start().requireState(subscription.Copy)
		require.Contains(stock.f, stock.reasons()[0].Advice, "outlog identity keep")

		stock.keepIdentity()
		stock.start().requireEffects("1")
	}

	t.Run("a backup that overwrites the file", func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			orders, stock := f.startPair()
			backup := must(os.ReadFile(node.DatabasePath(stock.backUp())))
			stock.stop()
			require.NoError(f, os.WriteFile(node.DatabasePath(stock.opts.Dir), backup, 0o600))
			requireHeld(orders, stock)
		})
	})
	t.Run("a copied directory", func(t *testing.T) {
		dir := t.TempDir()
		if platform.FileID(dir) == "" {
			t.Skip("this file system cannot tell a file from its copy")
		}
		runFixture(t, func(f *fixture) {
			orders, stock := f.startPair()
			stock.stop()
			require.NoError(f, os.CopyFS(dir, os.DirFS(stock.opts.Dir)))
			require.NoError(f, os.RemoveAll(stock.opts.Dir))
			stock.opts.Dir = dir
			requireHeld(orders, stock)
		})
	})
}

func TestImportLeavesSpaceForOwnEvents(t *testing.T) {
	testkit.OnlyWhole(t)
	runFixture(t, func(f *fixture) {
		const count = 140
		large := job("1")
		large.Data = map[string]string{"text": strings.Repeat("x", 500_000)}
		f.define("orders").start().append(slices.Repeat([]outbox.Event{large}, count)...)

		stock := f.define("stock", "orders")
		stock.opts.MaxDisk = 64 << 20
		stock.start()
		require.Equal(f, subscription.NoSpace, stock.status().State)
		require.NotContains(f, fmt.Sprint(stock.Health(f.Context())), "records of subscriptions")
		stock.append(newEvent("Own", "1"))

		stock.opts.MaxDisk = 0
		require.Len(f, stock.start().effects(), count)
	})
}

func TestRecordsThatFillMaxDiskAreNamed(t *testing.T) {
	testkit.OnlyWhole(t)
	runFixture(t, func(f *fixture) {
		orders, stock := f.startPair()
		stock.exec(`INSERT INTO outlog_subscription_ids SELECT id, zeroblob(58 << 20) FROM outlog_subscriptions`)
		stock.opts.MaxDisk = 64 << 20
		stock.start()

		orders.append(job("1"))
		time.Sleep(time.Minute)

		stock.requireState(subscription.NoSpace)
		require.Contains(f, stock.reasons()[0].Detail, "58 MiB of them by the records of subscriptions")
		require.NotRegexp(f, `\bprune\b`, fmt.Sprintf("%#v", stock.Health(f.Context())))
	})
}

func TestFailedCommitsLoseNothing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		var isFailing atomic.Bool
		orders, stock := f.define("orders").start(), f.define("stock", "orders")
		stock.opts.Engine.Failpoint = func(point string) error {
			if point == failpoint.StoreBeforeCommit && isFailing.Load() {
				return store.ErrUnavailable
			}
			return nil
		}
		stock.start()

		isFailing.Store(true)
		orders.append(job("1"), job("2"))
		require.Contains(f, stock.reasons()[0].Detail, "cannot be stored")

		isFailing.Store(false)
		time.Sleep(15 * time.Second)
		stock.requireEffects("1", "2")
	})
}

func TestFormerSourceKeepsItsCursor(t *testing.T) {
	runFixture(t, func(f *fixture) {
		orders, stock := f.startPair()
		orders.append(job("1"))
		subscriptions := stock.opts.Subscribe

		stock.opts.Subscribe = nil
		stock.rebuildStream()
		orders.append(job("2"))
		stock.requireState(subscription.Former, "1")
		require.Zero(f, must(stock.Broker().Tail(f.Context())).Msgs)

		stock.prune()
		stock.opts.Subscribe = subscriptions
		stock.start().requireEffects("1", "2")
	})
}

func TestRenamedSourceRepeatsNothing(t *testing.T) {
	runFixture(t, func(f *fixture) {
		orders, stock := f.startPair()
		orders.append(job("1"))
		stock.prune()
		stock.stop()

		orders.opts.NATS.Name, stock.opts.Subscribe[0].Name = "checkout", "checkout"
		orders.start().append(job("2"))
		stock.start().requireEffects("1", "2")
	})
}
