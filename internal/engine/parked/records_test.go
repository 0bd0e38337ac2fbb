package parked

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/store"
)

func (f *queueFixture) exec(query string) {
	f.t.Helper()
	f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, query)
		return err
	})
}

// TestOutOfProcessQueueHasNoSuspects: an event that was running at three deaths of the process is due
// like any other if its handler cannot have caused them.
func TestOutOfProcessQueueHasNoSuspects(t *testing.T) {
	f := newQueueFixture(t, false)
	e := f.append("a", 1)
	f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
		return f.queue.Park(ctx, tx, &e[0], Wait{State: Retrying})
	})
	for range crashesUntilSuspect {
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
			return f.queue.MarkRunning(ctx, tx, e[0].EventID, false)
		})
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error { return f.queue.RequeueAfterRestart(ctx, tx, true) })
	}
	for trusted, want := range map[bool]int{false: 0, true: 1} {
		due, err := Queue{Consumer: "c", OutOfProcess: trusted}.Due(t.Context(), f.db.Reader(), f.db.Now().Add(time.Hour), 10)
		require.NoError(t, err)
		require.Len(t, due, want)
	}
}

// TestDeathReleasesTheNextWithSkipDead: the failure that makes an event dead also makes the next
// event of its aggregate due.
func TestDeathReleasesTheNextWithSkipDead(t *testing.T) {
	for skip, want := range map[bool]string{false: "dead blocked", true: "dead retrying"} {
		f := newQueueFixture(t, skip)
		e := f.append("a", 2)
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
			return f.queue.Park(ctx, tx, &e[0], Wait{State: Running})
		})
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
			return f.queue.Park(ctx, tx, &e[1], Wait{State: Blocked})
		})
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
			return f.queue.Fail(ctx, tx, &e[0], Failure{Attempt: 1, Dead: true})
		})
		require.Equal(t, want, f.states("a"))
	}
}

// TestFailingSince: it is the time of the first failure, counted or not, until the event is
// postponed or dead.
func TestFailingSince(t *testing.T) {
	fixture := newQueueFixture(t, false)
	e := &fixture.append("a", 1)[0]
	fail := func(f Failure) {
		fixture.inTransaction(func(ctx context.Context, tx *store.Tx) error { return fixture.queue.Fail(ctx, tx, e, f) })
	}
	row := func() (text string) {
		require.NoError(t, fixture.db.Reader().QueryRow(`SELECT concat_ws(' ', attempts, cause, status, last_error, iif(failing_since > 1, 'now', failing_since),
			(SELECT count(*) FROM outlog_attempts)) FROM outlog_parked`).Scan(&text))
		return strings.Join(strings.Fields(text), " ")
	}
	fail(Failure{Attempt: 1, Uncounted: true, Cause: Outage, Status: 503, Error: "down"})
	require.Equal(t, "0 outage 503 down now 0", row())
	fixture.exec(`UPDATE outlog_parked SET failing_since = 1`)
	fail(Failure{Attempt: 1, Status: 422, Error: "refused"})
	fixture.exec(`UPDATE outlog_parked SET state = 'running'`)
	fixture.inTransaction(func(ctx context.Context, tx *store.Tx) error { return fixture.queue.Requeue(ctx, tx, e.EventID) })
	require.Equal(t, "1 failed 422 refused 1 1", row())
	fixture.inTransaction(func(ctx context.Context, tx *store.Tx) error {
		return fixture.queue.Postpone(ctx, tx, e, Wait{State: Retrying, Reason: "busy", Cause: Later})
	})
	require.Equal(t, "1 later 422 busy 0 1", row())
	fail(Failure{Attempt: 2, Error: "again"})
	fail(Failure{Attempt: 3, Dead: true, Error: "last"})
	require.Equal(t, "3 0 last 0 3", row())
}

// TestFailuresAreGroupedByAnswer: status and group tell failures apart, and ids do not.
func TestFailuresAreGroupedByAnswer(t *testing.T) {
	f := newQueueFixture(t, false)
	failures := []Failure{{Status: 1, Error: "exit status 1"}, {Status: 2, Error: "exit status 2"},
		{Error: "refused", Group: "no stock for order 17"}, {Error: "refused", Group: "no stock for order 18"}, {Error: "refused", Group: "card declined"}}
	for i, e := range f.append("a", len(failures)) {
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error { return f.queue.Fail(ctx, tx, &e, failures[i]) })
	}
	var groups int
	require.NoError(t, f.db.Reader().QueryRow(`SELECT count(DISTINCT fingerprint) FROM outlog_parked`).Scan(&groups))
	require.Equal(t, 4, groups)
}

// TestStatsAreBounded: only the latest responses and minutes are kept, and none after the
// consumer's removal.
func TestStatsAreBounded(t *testing.T) {
	f := newQueueFixture(t, false)
	f.exec(`INSERT INTO outlog_consumers (name, position, start_position, types, created_at, updated_at) VALUES ('c', 0, 0, '[]', 0, 0)`)
	now := f.db.Now().Truncate(time.Minute)
	for round := range int64(3) {
		records := Stats{UncountedFailures: []Response{{Failed: true}}, Minutes: []Minute{{now.Add(-KeptMinutes - time.Hour), 1, 1, 0}, {now, 400, 1, 0}}}
		for i := range int64(400) {
			records.Successes = append(records.Successes, Response{Position: 400*round + i + 1})
		}
		f.inTransaction(func(ctx context.Context, tx *store.Tx) error { return f.queue.SaveStats(ctx, tx, records) })
	}
	kept, err := ReadResponses(t.Context(), f.db.Reader(), "c", false, 2000)
	require.NoError(t, err)
	require.Len(t, kept, KeptResponses)
	require.Equal(t, []int64{1200, 201}, []int64{kept[0].Position, kept[len(kept)-1].Position})
	minutes, err := ReadMinutes(t.Context(), f.db.Reader(), "c", time.Unix(0, 0), now)
	require.NoError(t, err)
	require.Equal(t, []Minute{{now, 1200, 3, 0}}, minutes)

	f.inTransaction(func(ctx context.Context, tx *store.Tx) error {
		_, err := f.queue.Remove(ctx, tx)
		return err
	})
	kept, err = ReadResponses(t.Context(), f.db.Reader(), "c", true, 10)
	require.NoError(t, err)
	require.Empty(t, kept)
}

// TestUntriedIsSearchedFromTheNewest: the search reads the end of an index, and sorts nothing.
func TestUntriedIsSearchedFromTheNewest(t *testing.T) {
	plan := strings.Join(testkit.QueryPlan(t, newQueueFixture(t, false).db.Reader(), selectUntried.ofAll, "c", 1, 10, 3), "\n")
	require.Contains(t, plan, "outlog_parked_waiting (consumer=? AND state=?)")
	require.NotContains(t, plan, "TEMP B-TREE")
}
