package node_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/pruning"
	"outlog/manage"
)

// This file tests the releases that declare no move. The README of package deploy has the rules.

// TestBacklogOfARemovedRouteRunsAfterTheRollback: a release removes a route with a backlog, and is rolled back.
// Health warns meanwhile, and the backlog then runs.
func TestBacklogOfARemovedRouteRunsAfterTheRollback(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.stop()
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt")
		require.Contains(r, r.health(), "Paid")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}

// TestConsumersAreAddedAfterTheStart: a program adds its consumers after Start, in changing order, with a backlog.
// Each gets every event once, and health is quiet.
func TestConsumersAreAddedAfterTheStart(t *testing.T) {
	runRig(t, func(r *rig) {
		mail, stock := "mail Beginning Paid:mail", "stock Beginning Paid:stock"
		for _, order := range [][]string{{mail}, {stock, mail}, {mail, stock}, {stock, mail}} {
			r.release()
			for _, text := range order {
				require.NoError(r, r.Handle(r.consumer(text)))
				r.add("Paid", "a")
			}
			r.stop()
			r.add("Paid", "b")
		}
		r.release(mail, stock)
		r.requireDone("mail", 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)
		r.requireDone("stock", 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)
		r.requireQuiet()
	})
}

// TestNewProjectionAfterAnOldMove: a route has moved to another consumer. Later a projection with Beginning is added
// for that type. It gets the history, and health is quiet.
func TestNewProjectionAfterAnOldMove(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout", "stats Beginning Paid:table")
		r.requireDone("table", 1, 2)
		r.requireQuiet()
	})
}

// TestReplacedProjectionIsRebuiltAndRolledBack: a projection is replaced by a new one with Beginning, which the
// operator resumes. Later the release is rolled back. The new one gets all events in order, and the old one catches
// up.
func TestReplacedProjectionIsRebuiltAndRolledBack(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("v1 Beginning Paid:table1")
		r.add("Paid", "a")
		r.stop()
		r.add("Paid", "a")

		r.release("v2 Beginning Paid:table2")
		require.NoError(r, manage.Resume(r.Context(), r.Node, "v2"))
		r.add("Paid", "a")
		r.requireDone("table2", 1, 2, 3)
		require.Equal(r, []int64{1, 2, 3}, r.doneFor("table2"))

		r.release("v1 Beginning Paid:table1")
		r.requireDone("table1", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestRetiredConsumerCatchesUpAfterARollback: a consumer is retired, and comes back a month later. Health is quiet,
// and it catches up.
func TestRetiredConsumerCatchesUpAfterARollback(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout", "stats Beginning Paid:table")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "b")
		r.requireQuiet()
		r.stop()
		time.Sleep(30 * 24 * time.Hour)
		r.release("office Beginning Ended:receipt Paid:payout", "stats Beginning Paid:table")
		r.requireDone("table", 1, 2)
		r.requireQuiet()
	})
}

// TestRouteSwitchedOffForAnImportStaysOff: a route is removed for one release, during an import. The imported events
// do not run by themselves, whether or not the consumer has read them.
func TestRouteSwitchedOffForAnImportStaysOff(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt")
		r.add("Paid", "a")
		r.stop()
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "c")
		r.requireDone("payout", 3)
		require.Equal(r, 2, r.discardEach("office"))
		r.requireQuiet()
	})
}

// TestSecondConsumerGetsTheHistory: a projection with Beginning is added next to a consumer of the same type, rolled
// back, and added again. It gets every event once, and health is quiet.
func TestSecondConsumerGetsTheHistory(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt Paid:payout", "stats Beginning Paid:table")
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt Paid:payout", "stats Beginning Paid:table")
		r.requireDone("table", 1, 2)
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}

// TestTypeIsAddedBeforeItsFirstEvents: a release adds a route for a type that has no events yet. It runs, and health
// is quiet.
func TestTypeIsAddedBeforeItsFirstEvents(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt")
		r.add("Ended", "a")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		r.requireDone("payout", 2)
		r.requireQuiet()
	})
}

// TestUnrelatedReplacementIsRolledBack: one release retires a projection, and adds an unrelated consumer with Now
// for the same type. It is rolled back. The projection gets the events in between, if only after a retry.
func TestUnrelatedReplacementIsRolledBack(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("stats Beginning Paid:table")
		r.add("Paid", "a")

		r.release("sms Paid:sms")
		require.NoError(r, manage.Resume(r.Context(), r.Node, "sms"))
		r.add("Paid", "b")

		r.release("stats Beginning Paid:table")
		r.retryEach("stats")
		r.requireDone("table", 1, 2)
		r.requireDone("sms", 2)
		r.requireQuiet()
	})
}

// TestRouteForAnOldTypeNeedsADecision: a consumer with Beginning gets a route for a type that earlier releases have
// seen. It is refused, and with FromNow it sends no old mail.
func TestRouteForAnOldTypeNeedsADecision(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt")
		r.add("SignedUp", "a b")

		r.release("office Beginning Ended:receipt")
		require.ErrorIs(r, r.tryRelease("office Beginning Ended:receipt SignedUp:welcome"), consumer.ErrNewTypes)

		r.release("office Beginning FromNow Ended:receipt SignedUp:welcome")
		r.add("SignedUp", "c")
		r.requireDone("welcome", 3)
		r.requireQuiet()
	})
}

// TestRefusedStartLeavesNoTrace: a release removes a route, and adds a projection that is refused because the log is
// pruned. The previous release starts again. The refused one has left no trace.
func TestRefusedStartLeavesNoTrace(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.options.Retention = time.Hour
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		time.Sleep(2 * time.Hour)
		require.Error(r, r.tryRelease("office Beginning Ended:receipt", "stats Beginning Paid:table"))
		r.stop()
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}

// TestHealthReportsTheBacklogOfARetiredConsumer: a consumer is retired with unread events. Health says so until it
// is removed.
func TestHealthReportsTheBacklogOfARetiredConsumer(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt", "payouts Paid:payout")
		r.stop()
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt")
		require.Contains(r, r.health(), "payouts")
		require.NoError(r, r.RemoveConsumer(r.Context(), "payouts"))
		r.requireQuiet()
	})
}

// TestRetryOfAllLeavesOutWhatWasOvertakenSinceTheHold: a route returns, and two events of its absence are held. A
// newer event of one rental then runs. A retry of all runs only the other rental's event.
func TestRetryOfAllLeavesOutWhatWasOvertakenSinceTheHold(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt")
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Ended", "a")

		preview, err := admin.PreviewRetry(r.Context(), r.Store().Engine(), admin.Selector{All: true})
		require.NoError(r, err)
		require.Equal(r, []int64{2}, preview.Set.Positions("office"))

		_, err = manage.RetryAll(r.Context(), r.Node, "office")
		require.NoError(r, err)
		r.requireDone("payout", 2)
		require.Contains(r, r.health(), "newer event")
	})
}

// TestReturningRouteHoldsAnOvertakenEvent: a route is removed with a backlog. A newer event of the same rental is
// handled, and the route returns. The older event is held.
func TestReturningRouteHoldsAnOvertakenEvent(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("sync Placed:sync Cancelled:sync")
		r.stop()
		r.add("Placed", "a b")
		r.add("Cancelled", "a")

		r.release("sync Cancelled:sync")
		r.release("sync Placed:sync Cancelled:sync")
		r.requireDone("sync", 2, 3)
		require.Equal(r, 1, r.discardEach("sync"))
		r.requireQuiet()
	})
}

// TestLateRollbackStarts: a release removes a route, and is rolled back after eight days. It starts and asks, as
// after six.
func TestLateRollbackStarts(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt")
		r.add("Paid", "a")
		r.stop()
		time.Sleep(8 * 24 * time.Hour)
		r.release("office Beginning Ended:receipt Paid:payout")
		r.requireDone("payout")
		require.Equal(r, 1, r.retryEach("office"))
		r.requireDone("payout", 1)
		r.requireQuiet()
	})
}

// TestRollbackOfAnUndeclaredMoveRepeatsNothing: a route moves to a new consumer with Beginning, and the release is
// rolled back when health complains. Each payout is made once, after one retry.
func TestRollbackOfAnUndeclaredMoveRepeatsNothing(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt", "payouts Beginning Paid:payout")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "c")
		r.requireDone("payout", 1, 3)
		require.Equal(r, 1, r.retryEach("office"))
		r.requireDone("payout", 1, 2, 3)
		require.NoError(r, r.RemoveConsumer(r.Context(), "payouts"))
		r.requireQuiet()
	})
}

// TestUndeclaredMoveToALaggingConsumerIsHeld: a route moves without Formerly to a consumer that has been paused. The
// payouts that the old one has made are held, and a retry of all leaves them out. A later Formerly settles them.
func TestUndeclaredMoveToALaggingConsumerIsHeld(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout", "bank Refunded:refund")
		require.NoError(r, manage.Pause(r.Context(), r.Node, "bank", ""))
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt", "bank Refunded:refund Paid:payout")
		require.NoError(r, manage.Resume(r.Context(), r.Node, "bank"))
		_, err := manage.RetryAll(r.Context(), r.Node, "bank")
		require.NoError(r, err)
		r.requireDone("payout", 1, 2)
		require.Contains(r, r.health(), "office has finished")

		r.release("office Beginning Ended:receipt", "bank Formerly:office Refunded:refund Paid:payout")
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}

// TestUndeclaredSplitAfterTheStartWaits: a program adds its consumers after Start. One release moves a route to a
// new consumer with Beginning, without Formerly. It waits.
func TestUndeclaredSplitAfterTheStartWaits(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		before := []string{"office Beginning Ended:receipt Paid:payout"}
		after := []string{"office Beginning Ended:receipt", "payouts Beginning Paid:payout"}
		for i, consumers := range [][]string{before, after} {
			r.release()
			for _, text := range consumers {
				require.NoError(r, r.Handle(r.consumer(text)))
				time.Sleep(time.Minute)
			}
			r.add("Paid", fmt.Sprint(i))
		}
		r.requireDone("payout", 1)
		require.Contains(r, r.health(), "waits")
	})
}

// TestRenameOverTwoReleasesWaits: a missing consumer counts as removed by each release, until an operator removes it.
func TestRenameOverTwoReleasesWaits(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Ended:receipt", "mail Beginning Paid:mail")
		r.add("Paid", "a")

		r.release("office Ended:receipt")
		r.release("office Ended:receipt", "email Beginning Paid:newMail")
		r.requireDone("newMail")
		require.Contains(r, r.health(), "would repeat events that mail has finished")

		require.NoError(r, r.RemoveConsumer(r.Context(), "mail"))
		r.requireDone("newMail", 1)
		r.requireQuiet()
	})
}

// TestNewConsumerRunsAfterARouteWasRetired: unlike a missing consumer, a route of an earlier release delays nothing.
func TestNewConsumerRunsAfterARouteWasRetired(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release("office Ended:receipt")
		r.release("office Ended:receipt", "stats Beginning Paid:table")
		r.requireDone("table", 1)
		r.requireQuiet()
	})
}

// TestReminderOfARemovedRouteRunsWhenItReturns: one becomes due just before the start, and one after it.
func TestReminderOfARemovedRouteRunsWhenItReturns(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Ended:receipt Paid:payout")
		r.remind("Paid", "a", 5*time.Minute)
		r.remind("Paid", "b", 10*time.Minute)
		r.stop()
		time.Sleep(6 * time.Minute)

		r.release("office Ended:receipt")
		require.Contains(r, r.health(), "office sets aside 2 events of type Paid")

		r.release("office Ended:receipt Paid:payout")
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}

// TestInterruptedReleaseKeepsItsEvents: retention must wait while a release has yet to hold some events.
func TestInterruptedReleaseKeepsItsEvents(t *testing.T) {
	runRig(t, func(r *rig) {
		r.options.Engine.ReleaseBatchSize = 1
		r.release("office Ended:receipt Paid:payout")
		r.release("office Ended:receipt")
		r.add("Paid", "a b c")

		r.prepare("office Ended:receipt Paid:payout")
		r.storeUntilKilled(1)
		holders, err := pruning.Holders(r.Context(), r.Store().Reader(), 0, 3, time.Now(), pruning.Needs{NoRelay: true})
		require.NoError(r, err)
		require.NotEmpty(r, holders)
		proof, err := delivery.Prove(r.Context(), r.Store().Reader())
		require.NoError(r, err)
		require.Zero(r, proof.Horizon, "no event counts as finished")

		r.release("office Ended:receipt Paid:payout")
		require.Equal(r, 3, r.retryEach("office"))
		r.requireDone("payout", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestUndeclaredSplitAfterARunWithoutConsumersWaits: a script has opened the database between the two releases.
func TestUndeclaredSplitAfterARunWithoutConsumersWaits(t *testing.T) {
	testkit.OnlyInCI(t)
	split := []string{"office Beginning Ended:receipt", "payouts Beginning Paid:payout"}
	starts := map[string]func(r *rig){
		"added before the start": func(r *rig) { r.release(split...) },
		"added after the start": func(r *rig) {
			r.release()
			for _, text := range split {
				require.NoError(r, r.Handle(r.consumer(text)))
				time.Sleep(time.Minute)
			}
		},
	}

	for name, start := range starts {
		t.Run(name, func(t *testing.T) {
			runRig(t, func(r *rig) {
				r.release("office Beginning Ended:receipt Paid:payout")
				r.add("Paid", "a")
				r.release()

				start(r)

				r.requireDone("payout", 1)
				require.Contains(r, r.health(), "payouts is new, and waits")
			})
		})
	}
}
