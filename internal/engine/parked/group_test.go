package parked

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/outbox"
	"outlog/store"
)

// TestDoneAll: a group leaves, and the next event of each of its lines is claimed or due.
func TestDoneAll(t *testing.T) {
	r := newRig(t, false)
	var first []string
	for aggregate, n := range map[string]int{"a": 3, "b": 1, "c": 2, "d": 2} {
		e := r.append(aggregate, n)
		r.line(e, 0)
		if aggregate != "d" {
			first = append(first, e[0].EventID)
		}
		r.do(func(ctx context.Context, tx *store.Tx) error { return r.queue.Start(ctx, tx, e[0].EventID, false) })
	}
	r.do(func(ctx context.Context, tx *store.Tx) error {
		lines, err := r.queue.DoneAll(ctx, tx, first)
		require.Len(t, lines, 2)
		for _, a := range lines {
			claimed, err := r.queue.Claim(ctx, tx, a, func(e *outbox.Record) bool { return e.AggregateID == "a" })
			require.NoError(t, err)
			if a.ID == "a" {
				want, err := outbox.GetFrom(ctx, tx, claimed.EventID)
				require.NoError(t, err)
				require.Equal(t, want, *claimed)
				require.EqualValues(t, 2, claimed.AggregateVersion)
			}
		}
		return err
	})
	require.Equal(t, []string{"running blocked", "", "retrying", "running blocked"}, []string{r.states("a"), r.states("b"), r.states("c"), r.states("d")})
}

// TestDoneAllOfAFullGroup removes each event of it.
func TestDoneAllOfAFullGroup(t *testing.T) {
	r := newRig(t, false)
	e := r.append("a", Group+1)
	var ids []string
	r.do(func(ctx context.Context, tx *store.Tx) error {
		for i := range e {
			ids = append(ids, e[i].EventID)
			if err := r.queue.Park(ctx, tx, &outbox.Record{EventID: e[i].EventID, Position: e[i].Position, AggregateType: "order", AggregateID: e[i].EventID}, Wait{State: Running}); err != nil {
				return err
			}
		}
		_, err := r.queue.DoneAll(ctx, tx, ids[:Group])
		return err
	})
	var left string
	require.NoError(t, r.db.Reader().QueryRow(`SELECT group_concat(event_id) FROM outlog_parked`).Scan(&left))
	require.Equal(t, ids[Group], left)
}

// TestClaimLeavesOtherLinesToNext: an event is not claimed while another of its aggregate is
// due, running, delayed or dead.
func TestClaimLeavesOtherLinesToNext(t *testing.T) {
	r := newRig(t, false)
	for _, state := range []string{Retrying, Running, Delayed, Dead} {
		e := r.append(state, 2)
		r.do(func(ctx context.Context, tx *store.Tx) error {
			require.NoError(t, r.queue.Park(ctx, tx, &e[0], Wait{State: state}))
			require.NoError(t, r.queue.Park(ctx, tx, &e[1], Wait{State: Blocked}))
			_, err := r.queue.Claim(ctx, tx, e[0].Aggregate(), func(*outbox.Record) bool { return true })
			return err
		})
		require.Equal(t, state+" blocked", r.states(state))
	}
}

// TestGroupIsFoundByID: many others may be running.
func TestGroupIsFoundByID(t *testing.T) {
	r := newRig(t, false)
	for _, query := range []string{selectLines[1], deleteGroup[1], selectLines[Group], deleteGroup[Group]} {
		steps := strings.Join(testkit.QueryPlan(t, r.db.Reader(), query, GroupArgs("c", Running, make([]string, Group))...), "\n")
		require.Contains(t, steps, "PRIMARY KEY (consumer=? AND event_id=?)", query)
		require.NotContains(t, steps, "outlog_parked_due", query)
	}
}
