package node_test

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/consumerstate"
	"outlog/manage"
)

// This file tests rule 3: a declared move. The README of package deploy has the rules.

// TestFormerlyMayComeAReleaseLate: a consumer with Beginning and a dead letter is renamed, and gets Formerly only in
// the next release. Nothing is repeated or lost, and the dead letter stays dead.
func TestFormerlyMayComeAReleaseLate(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("mail Beginning Paid:mail")
		r.add("Paid", "a")
		r.fail(consumer.Permanent(errors.New("no address")))
		r.add("Paid", "b")
		r.stop()
		r.fail(nil)
		r.add("Paid", "c")

		r.release("email Beginning Paid:mail")
		r.add("Paid", "d")

		r.release("email Beginning Formerly:mail Paid:mail")
		r.requireDone("mail", 1, 3, 4)
		require.Equal(r, 1, r.retryEach("email"))
		r.requireDone("mail", 1, 2, 3, 4)
		r.requireQuiet()
	})
}

// TestDeclaredRouteInBothIsRefused: a new consumer declares Formerly, but the old one keeps the route. Later the old
// one gets it back beside its heir. Both starts are refused, and leave no trace.
func TestDeclaredRouteInBothIsRefused(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		require.ErrorIs(r, r.tryRelease("office Beginning Ended:receipt Paid:payout", "payouts Formerly:office Paid:payout"), consumer.ErrInvalidOption)

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "b")
		require.ErrorIs(r, r.tryRelease("office Beginning Ended:receipt Paid:payout", "payouts Paid:payout"), consumer.ErrInvalidOption)

		r.release("office Beginning Ended:receipt", "payouts Paid:payout")
		r.add("Paid", "c")
		r.requireDone("payout", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestDeclaredSplitWithBeginningRepeatsNothing: a consumer with Beginning takes one route over, and has another of
// its own. It is added before the old one, rolled back, and deployed again. Each payout is made once, and it gets
// the whole history of its own route.
func TestDeclaredSplitWithBeginningRepeatsNothing(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		r.add("Viewed", "a")
		r.add("Paid", "b")
		r.stop()
		r.add("Paid", "c")
		split := []string{"payouts Beginning Formerly:office Paid:payout Viewed:table", "office Beginning Ended:receipt"}
		r.release(split...)
		r.stop()
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release(split...)
		r.requireDone("payout", 1, 3, 4, 5, 6)
		r.requireDone("table", 2)
		r.requireQuiet()
	})
}

// TestLaggingHeirLeavesOutWhatTheGiverHasDone: a route moves to a consumer that has been paused for a while. On its
// resume it leaves out the payouts that the old consumer has made.
func TestLaggingHeirLeavesOutWhatTheGiverHasDone(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout", "bank Refunded:refund")
		require.NoError(r, manage.Pause(r.Context(), r.Node, "bank", ""))
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt", "bank Formerly:office Refunded:refund Paid:payout")
		require.NoError(r, manage.Resume(r.Context(), r.Node, "bank"))
		r.add("Paid", "c")
		r.requireDone("payout", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestMergerKeepsBothBacklogs: two consumers with backlogs are merged with Formerly. It handles both backlogs.
func TestMergerKeepsBothBacklogs(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("a Ended:receipt", "b Paid:table")
		r.add("Ended", "a")
		r.add("Paid", "a")
		r.stop()
		r.add("Ended", "b")
		r.add("Paid", "b")

		r.release("a Formerly:b Ended:receipt Paid:table")
		r.requireDone("receipt", 1, 3)
		r.requireDone("table", 2, 4)
		r.requireQuiet()
	})
}

// TestMergerIsRolledBackAndForward: two consumers are merged with Formerly, parted by a rollback and merged again,
// each time with a backlog. Each event is handled once, and health is quiet.
func TestMergerIsRolledBackAndForward(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		apart := []string{"a Ended:receipt", "b Paid:payout"}
		merged := []string{"a Formerly:b Ended:receipt Paid:payout"}
		for _, consumers := range [][]string{apart, merged, apart, merged} {
			r.release(consumers...)
			r.add("Paid", "a")
			r.stop()
			r.add("Paid", "a")
			r.add("Ended", "a")
		}
		r.release(merged...)
		r.requireDone("payout", 1, 2, 4, 5, 7, 8, 10, 11)
		r.requireDone("receipt", 3, 6, 9, 12)
		r.requireQuiet()
	})
}

// TestMoveIsRolledBackAndForward: a route moves to a new consumer, the release is rolled back, and then deployed
// again. Each payout is made once.
func TestMoveIsRolledBackAndForward(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "c")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "d")
		r.requireDone("payout", 1, 2, 3, 4)
		r.requireQuiet()
	})
}

// TestFormerlyEndsTheWaitOfAMove: a route moves to a new consumer with Beginning. The next release adds Formerly. It
// waits until then, and pays each event once.
func TestFormerlyEndsTheWaitOfAMove(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		r.stop()
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt", "payouts Beginning Paid:payout")
		r.add("Paid", "c")
		r.requireDone("payout", 1)
		require.Contains(r, r.health(), "payouts")

		r.release("office Beginning Ended:receipt", "payouts Beginning Formerly:office Paid:payout")
		r.add("Paid", "d")
		r.requireDone("payout", 1, 2, 3, 4)
		r.requireQuiet()
	})
}

// TestMoveTakesUnreadEventsAlong: a route moves to a new consumer with Now, while two of its events are unread. Each
// is paid once, and health is quiet.
func TestMoveTakesUnreadEventsAlong(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a b")
		r.stop()
		r.add("Paid", "c d")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "e")
		r.requireDone("payout", 1, 2, 3, 4, 5)
		r.requireQuiet()
	})
}

// TestMoveTakesRetriesAlong: a payout fails, and a second one of that rental waits behind it. The route moves to a
// new consumer. Both are paid, in order, when the retry is due.
func TestMoveTakesRetriesAlong(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.fail(errors.New("bank"))
		r.add("Paid", "a a")
		r.stop()
		r.fail(nil)

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.requireDone("payout")
		time.Sleep(2 * time.Hour)
		require.Equal(r, []int64{1, 2}, r.doneFor("payout"))
		r.requireQuiet()
	})
}

// TestMovedDeadLetterKeepsBlocking: a payout is dead when its route moves. It stays dead, blocks its rental at the
// new consumer, and can be retried there.
func TestMovedDeadLetterKeepsBlocking(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.fail(consumer.Permanent(errors.New("closed")))
		r.add("Paid", "a")
		r.stop()
		r.fail(nil)

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "a b")
		r.requireDone("payout", 3)
		require.Equal(r, 1, r.retryEach("payouts"))
		r.requireDone("payout", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestGapOfAMovedRouteIsHeld: a move is rolled back. Later the route is switched off twice, and returns first to the
// old consumer and then to the new one. The events of each gap are held.
func TestGapOfAMovedRouteIsHeld(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt")
		r.add("Paid", "a")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.requireDone("payout")
		require.Equal(r, 1, r.discardEach("office"))

		r.release("office Beginning Ended:receipt")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.requireDone("payout")
		require.Equal(r, 1, r.retryEach("payouts"))
		r.requireDone("payout", 2)
		r.requireQuiet()
	})
}

// TestLateFormerlyMovesAKeptBacklog: a consumer with Now is renamed without Formerly. Health reports the backlog,
// which a later Formerly moves.
func TestLateFormerlyMovesAKeptBacklog(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("mail Paid:mail")
		r.add("Paid", "a")
		r.stop()
		r.add("Paid", "b")

		r.release("email Paid:mail")
		r.add("Paid", "c")
		r.requireDone("mail", 1, 3)
		require.Contains(r, r.health(), "keeps 1 waiting event")

		r.release("email Formerly:mail Paid:mail")
		r.requireDone("mail", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestRetryOfAllRepeatsNoMovedEvent: after the rollback of a move, an operator retries all dead events of the old
// consumer, as after any outage. What the other consumer has paid is not paid again.
func TestRetryOfAllRepeatsNoMovedEvent(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "a b")

		r.release("office Beginning Ended:receipt Paid:payout")
		_, err := manage.RetryAll(r.Context(), r.Node, "office")
		require.NoError(r, err)
		r.requireDone("payout", 1, 2)
	})
}

// TestRollbackOfALateRenameRepeatsNothing: a consumer is retired with a failing event. A later release adds its work
// under a new name with Formerly, and is rolled back by two. The event is done once.
func TestRollbackOfALateRenameRepeatsNothing(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt", "mail Paid:mail")
		r.fail(errors.New("down"))
		r.add("Paid", "a")
		r.stop()
		r.fail(nil)

		r.release("office Beginning Ended:receipt")
		r.release("office Beginning Ended:receipt", "email Beginning Formerly:mail Paid:mail")
		r.add("Paid", "b")

		r.release("office Beginning Ended:receipt", "mail Paid:mail")
		time.Sleep(2 * time.Hour)
		r.requireDone("mail", 1, 2)
	})
}

// TestRollbackOfAMoveTakesTheBacklogBack: a move is rolled back while the new consumer has a backlog. The old one
// pays it, and health is quiet.
func TestRollbackOfAMoveTakesTheBacklogBack(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.release("office Beginning Ended:receipt", "payouts Formerly:office Paid:payout")
		r.add("Paid", "a")
		r.stop()
		r.add("Paid", "b c")

		r.release("office Beginning Ended:receipt Paid:payout")
		r.requireDone("payout", 1, 2, 3)
		r.requireQuiet()
	})
}

// TestMoveToAConsumerWithFromNowTakesTheBacklog: a route moves to an existing consumer with NewTypes: FromNow, while
// the old one is paused. The backlog and the pause move along.
func TestMoveToAConsumerWithFromNowTakesTheBacklog(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout", "bank Beginning Refunded:refund")
		r.add("Paid", "a")
		require.NoError(r, manage.Pause(r.Context(), r.Node, "office", ""))
		r.add("Paid", "b c")

		r.release("office Beginning Ended:receipt", "bank Beginning FromNow Formerly:office Refunded:refund Paid:payout")
		r.add("Paid", "d")
		r.requireDone("payout", 1)
		require.Contains(r, r.health(), "bank was paused: it has taken over paused work from office")

		require.NoError(r, manage.Resume(r.Context(), r.Node, "bank"))
		r.requireDone("payout", 1, 2, 3, 4)
	})
}

// TestMoveToAnExistingConsumerIsNotRefused: a route moves to an existing consumer with Beginning. The service
// starts, pays nothing twice, and asks nothing.
func TestMoveToAnExistingConsumerIsNotRefused(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout", "bank Beginning Refunded:refund")
		r.add("Paid", "a b")
		r.stop()
		r.add("Paid", "c")

		r.release("office Beginning Ended:receipt", "bank Beginning Formerly:office Refunded:refund Paid:payout")
		r.add("Paid", "a")
		r.requireDone("payout", 1, 2, 3, 4)
		r.requireQuiet()
	})
}

// TestSplitDividesTheBacklog: a consumer with a backlog is split into two new ones. Each gets its part.
func TestSplitDividesTheBacklog(t *testing.T) {
	runRig(t, func(r *rig) {
		r.release("office Beginning Ended:receipt Paid:payout")
		r.add("Paid", "a")
		r.stop()
		r.add("Ended", "b")
		r.add("Paid", "b")

		r.release("receipts Formerly:office Ended:receipt", "payouts Formerly:office Paid:payout")
		r.requireDone("receipt", 2)
		r.requireDone("payout", 1, 3)
		r.requireQuiet()
	})
}

// TestMovedEventKeepsItsCorrectedPayload: an operator has corrected two events, of which one is dead again.
func TestMovedEventKeepsItsCorrectedPayload(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		correct := func(number int64, payload string, failure error) {
			r.fail(failure)
			_, err := admin.Correct(r.Context(), r.Store().Engine(), r.eventIDs[number], "office", []byte(payload), "")
			require.NoError(r, err)
			time.Sleep(time.Minute)
		}
		r.release("office Ended:receipt Paid:payout")
		r.fail(errors.New("bank"))
		r.add("Paid", "a b")
		correct(1, "100", errors.New("bank"))
		correct(1, "101", errors.New("bank"))
		correct(2, "102", consumer.Permanent(errors.New("closed")))
		r.fail(nil)

		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		require.Equal(r, 2, r.retryEach("payouts"))
		r.requireDone("payout", 101, 102)
		verify(r.T, r.Node)
	})
}

// TestHeirWithBeginningNeedsNoPrunedEvents: only a route of its own makes retention refuse it.
func TestHeirWithBeginningNeedsNoPrunedEvents(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.options.Retention = time.Hour
		r.release("office Beginning Ended:receipt Paid:table")
		r.add("Paid", "a")
		r.add("Viewed", "a")
		time.Sleep(2 * time.Hour)

		err := r.tryRelease("office Ended:receipt", "stats Beginning Formerly:office Paid:table Viewed:table2")
		require.ErrorIs(r, err, consumer.ErrPruned)
		require.ErrorContains(r, err, "Viewed")

		r.release("office Ended:receipt", "stats Beginning Formerly:office Paid:table")
		r.add("Paid", "a")
		r.requireDone("table", 1, 3)
		r.requireQuiet()
	})
}

// TestHeirLeavesOutRetainedEvents: retention has kept finished events behind another consumer's dead letter. A new
// consumer with Beginning gets those of its own route only.
func TestHeirLeavesOutRetainedEvents(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.options.Retention = time.Hour
		r.release("office Ended:receipt Paid:payout", "audit Viewed:audit")
		r.fail(consumer.Permanent(errors.New("never")))
		r.add("Viewed", "a")
		r.fail(nil)
		r.add("Paid", "a")
		time.Sleep(2 * time.Hour)

		r.release("office Ended:receipt", "audit Viewed:audit", "payouts Beginning Formerly:office Paid:payout Viewed:views")
		r.requireDone("payout", 2)
		r.requireDone("views", 1)
	})
}

// TestRollbackAfterTheInboxWasTrimmed: the old consumer must still know that it has not finished a moved dead letter.
func TestRollbackAfterTheInboxWasTrimmed(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("office Ended:receipt Paid:payout")
		r.fail(consumer.Permanent(errors.New("closed")))
		r.add("Paid", "a")
		r.fail(nil)

		r.release("office Ended:receipt", "payouts Formerly:office Paid:payout")
		_, err := consumerstate.TrimInbox(r.Context(), r.Store().Engine(), "office", 0 /* keptPositions */, 1 /* chunkSize */)
		require.NoError(r, err)

		r.release("office Ended:receipt Paid:payout")
		require.Equal(r, 1, r.retryEach("office"))
		r.requireDone("payout", 1)
	})
}

// TestMoveOfAWildcard: two consumers have each had a part of it, which was no shared work.
func TestMoveOfAWildcard(t *testing.T) {
	testkit.OnlyInCI(t)
	runRig(t, func(r *rig) {
		r.release("a Paid:payout", "b Placed:payout")
		r.release("a P*:payout Formerly:b")
		r.release("a Ended:receipt", "c P*:payout Formerly:a")
		r.add("Paid", "a")
		r.stop()
		r.add("Placed", "b")

		r.release("a Ended:receipt", "b P*:payout Formerly:c")
		r.requireDone("payout", 1, 2)
		r.requireQuiet()
	})
}
