package retention_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/maintenance/retention"
	"outlog/outbox"
	"outlog/store"
)

var afterADay = retention.Options{Rule: retention.Rule{OlderThan: day}}

func (r *rig) appendEvent(event outbox.Event) {
	event.AggregateType, event.Type, event.Data = "order", "Placed", 1
	require.NoError(r.t, r.db.UpdateLazy(r.t.Context(), func(tx *store.Tx) error {
		_, err := r.log.Append(r.t.Context(), tx, event)
		return err
	}))
}

func (r *rig) wait(d time.Duration) { r.now.Add(d.Microseconds()) }

func (r *rig) positions() []int64 { return r.column(`SELECT position FROM outbox ORDER BY 1`) }

// TestRandomReminders: the log has exactly the events that were stored or due within the retention, or
// are due later, and the later events of their aggregates. A dry run predicts that.
func TestRandomReminders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type entry struct {
			aggregate       string
			storedAt, dueAt time.Time
		}
		r, random := newRig(t), rand.New(rand.NewPCG(testkit.Seed(t), 0))
		var ledger []entry

		for range testkit.Sized(50, 400) {
			now := r.db.Now()
			for range random.IntN(6) {
				event := outbox.Event{AggregateID: fmt.Sprint(random.IntN(25)), Supersedes: random.IntN(4) == 0}
				if random.IntN(2) == 0 {
					event.NotBefore = now.Add(time.Duration(1+random.IntN(100)) * time.Hour)
				}
				for i, earlier := range ledger {
					if event.Supersedes && earlier.aggregate == event.AggregateID && earlier.dueAt.After(now) {
						ledger[i].dueAt = time.Time{}
					}
				}
				r.appendEvent(event)
				ledger = append(ledger, entry{aggregate: event.AggregateID, storedAt: now, dueAt: event.NotBefore})
			}
			r.wait(time.Duration(random.IntN(12))*time.Hour + time.Second)

			predicted := r.prune(retention.Options{Rule: afterADay.Rule, DryRun: true})
			result := r.prune(afterADay)

			var want []int64
			stays, cutoff := map[string]bool{}, r.db.Now().Add(-day)
			for i, e := range ledger {
				if stays[e.aggregate] || e.storedAt.After(cutoff) || e.dueAt.After(cutoff) {
					stays[e.aggregate] = true
					want = append(want, int64(i+1))
				}
			}
			require.ElementsMatch(t, want, r.positions())
			require.Equal(t, result.Events, predicted.Events)
		}
	})
}

// newRigWithOldReminders returns a log with two reminders that were booked five days ago, and are due in five.
func newRigWithOldReminders(t *testing.T) *rig {
	r := newRig(t)
	r.appendEvent(outbox.Event{AggregateID: "first", NotBefore: r.db.Now().Add(10 * day)})
	r.appendEvent(outbox.Event{AggregateID: "second", NotBefore: r.db.Now().Add(10 * day)})
	r.wait(5 * day)
	return r
}

func TestOtherLimitsApplyToReminders(t *testing.T) {
	const spaceForOneEvent = 400
	cases := []struct {
		name string
		rule retention.Rule
		want []int64
	}{
		{name: "size with age", rule: retention.Rule{OlderThan: day, MaxBytes: spaceForOneEvent}, want: []int64{2}},
		{name: "size that is not reached", rule: retention.Rule{MaxBytes: 1 << 20}, want: []int64{1, 2}},
		{name: "position", rule: retention.Rule{Through: 1}, want: []int64{2}},
	}

	for _, c := range cases {
		for _, side := range []string{"above", "below"} {
			t.Run(c.name+" "+side+" the horizon", func(t *testing.T) {
				r := newRigWithOldReminders(t)
				r.wait(5*day + time.Hour)
				if side == "below" {
					r.prune(afterADay)
				}

				r.prune(retention.Options{Rule: c.rule})

				require.Equal(t, c.want, r.positions())
			})
		}
	}
}

func TestOperatorEndsTheDelayOfAnOldReminder(t *testing.T) {
	r := newRigWithOldReminders(t)
	r.consumer("crm", 2)
	r.exec(`INSERT INTO outlog_attempts (consumer, event_id, position, outcome, at)
		SELECT 'crm', event_id, position, iif(position = 1, 'retried', 'discarded'), ? FROM outbox`, r.now.Load())

	r.prune(afterADay)
	require.Equal(t, []int64{1}, r.positions(), "only the reminder that was sent stays")

	r.wait(day + time.Hour)
	r.prune(afterADay)
	require.Empty(t, r.positions())
}

func TestPruningRemembersTheNewestDueTime(t *testing.T) {
	r := newRigWithOldReminders(t)
	dueAt := r.db.Now().Add(5 * day)
	r.prune(afterADay)
	r.wait(7 * day)
	r.prune(afterADay)

	prunedUntil, err := retention.NewestPrunedAt(t.Context(), r.db.Reader())

	require.NoError(t, err)
	require.WithinDuration(t, dueAt, prunedUntil, time.Millisecond)
}
