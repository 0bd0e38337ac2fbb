package delivery_test

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/parked"
	"outlog/internal/maintenance/delivery"
	"outlog/internal/maintenance/health"
	"outlog/outbox"
	"outlog/store"
)

// entry is what the ledger knows of one event.
type entry struct {
	outbox.Record
	state    delivery.State // "" for a type that the target does not get
	read     bool           // the dispatcher has finished or parked it
	filtered bool           // skipped by when
}

// history changes the tables of the target crm as a dispatcher and an operator do, and keeps a
// ledger that never reads them.
type history struct {
	t             *testing.T
	random        *rand.Rand
	db            *store.DB
	log           *outbox.Log
	queue         parked.Queue
	ledger        []*entry
	cursor, ahead int64
}

func newHistory(t *testing.T, seed uint64) *history {
	db, err := store.Open(t.Context(), store.Options{Path: filepath.Join(t.TempDir(), "outlog.db"), Synchronous: "NORMAL"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	log, err := outbox.Open(t.Context(), db)
	require.NoError(t, err)
	h := &history{t: t, random: rand.New(rand.NewPCG(seed, 0)), db: db, log: log, queue: parked.Queue{Consumer: "crm"}}
	h.exec(`INSERT INTO outlog_consumers (name, position, start_position, types, resendable, created_at, updated_at) VALUES ('crm', 0, 0, '["order.*"]', 1, 0, 0)`)
	return h
}

func (h *history) do(change func(context.Context, *store.Tx) error) {
	h.t.Helper()
	require.NoError(h.t, h.db.Update(h.t.Context(), func(tx *store.Tx) error { return change(h.t.Context(), tx) }))
}

func (h *history) exec(statement string, args ...any) {
	h.t.Helper()
	h.do(func(ctx context.Context, tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, statement, args...)
		return err
	})
}

// append adds an event of a new aggregate.
func (h *history) append(eventType string, state delivery.State) {
	position := int64(len(h.ledger) + 1)
	h.do(func(ctx context.Context, tx *store.Tx) error {
		_, err := h.log.Append(ctx, tx, outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(position), Type: eventType, Data: 1})
		return err
	})
	r, err := outbox.AtFrom(h.t.Context(), h.db.Reader(), position)
	require.NoError(h.t, err)
	h.ledger = append(h.ledger, &entry{Record: r, state: state})
}

// where returns the positions of the entries that match.
func (h *history) where(match func(*entry) bool) (positions []int64) {
	for _, e := range h.ledger {
		if match(e) {
			positions = append(positions, e.Position)
		}
	}
	return positions
}

func (h *history) count(match func(*entry) bool) int64 { return int64(len(h.where(match))) }

func in(states ...delivery.State) func(*entry) bool {
	return func(e *entry) bool { return slices.Contains(states, e.state) }
}

func isOffered(e *entry) bool { return e.state == delivery.Delivered || e.filtered }

// step makes one random change, and then moves the cursor as a checkpoint does.
func (h *history) step() {
	e := h.ledger[h.random.IntN(len(h.ledger))]
	switch n := h.random.IntN(40); {
	case n < 10:
		h.append("order.placed", delivery.Waiting)
	case n < 12:
		h.append("user.created", "")
	case n == 12:
		h.skipAll()
	case in(delivery.Waiting, delivery.Failing)(e) && (e.state == delivery.Waiting || n < 30):
		h.attempt(e)
	case in(delivery.Failing, delivery.Dead)(e):
		gone, err := admin.Discard(h.t.Context(), h.db, admin.Selector{EventID: e.EventID}, "test")
		require.NoError(h.t, err)
		require.Equal(h.t, 1, gone.Count)
		e.state = delivery.GivenUp
	case n < 25:
		sent, err := admin.Resend(h.t.Context(), h.db, "crm", e.EventID, "")
		require.NoError(h.t, err)
		require.Equal(h.t, isOffered(e) || e.state == delivery.GivenUp, sent, "resend of %+v", e)
		if sent {
			e.state, e.filtered = delivery.Waiting, false
		}
	}
	for h.cursor < int64(len(h.ledger)) && (h.ledger[h.cursor].read || h.ledger[h.cursor].state == "") {
		h.cursor++
	}
	h.do(func(ctx context.Context, tx *store.Tx) error {
		return h.queue.SaveCursor(ctx, tx, h.cursor, h.ahead, 0)
	})
}

// attempt stores a random result for a waiting or failing event.
func (h *history) attempt(e *entry) {
	e.read, h.ahead = true, max(h.ahead, e.Position)
	position, id, n := []int64{e.Position}, []string{e.EventID}, h.random.IntN(7)
	h.do(func(ctx context.Context, tx *store.Tx) error {
		switch n {
		case 0, 1:
			e.state = delivery.Delivered
			return h.queue.Finish(ctx, tx, position, nil, id)
		case 2:
			e.state, e.filtered = delivery.Skipped, true
			return h.queue.Finish(ctx, tx, nil, position, id)
		case 3:
			e.state = delivery.Dead
			return h.queue.Fail(ctx, tx, &e.Record, parked.Failure{Attempt: 1, Dead: true, Error: "no"})
		case 4:
			e.state = delivery.Waiting
			return h.queue.Postpone(ctx, tx, &e.Record, parked.Wait{State: parked.Delayed, For: time.Hour, Cause: parked.Later})
		}
		e.state = delivery.Failing
		return h.queue.Fail(ctx, tx, &e.Record, parked.Failure{Attempt: 1, Uncounted: n == 5, RetryDelay: time.Hour, Error: "no"})
	})
}

// skipAll does what a reset to now does, and checks the two counts of skipped events.
func (h *history) skipAll() {
	ctx, q, head, open := h.t.Context(), h.db.Reader(), int64(len(h.ledger)), h.where(in(delivery.Waiting, delivery.Failing))
	if len(open) == 0 {
		return
	}
	announced, repeated, err := delivery.PreviewReset(ctx, q, "crm", head)
	require.NoError(h.t, err)
	require.Equal(h.t, []int64{int64(len(open)), 0}, []int64{announced, repeated})
	h.do(func(ctx context.Context, tx *store.Tx) error {
		_, _, err := h.queue.Drop(ctx, tx, "true")
		return err
	})
	h.exec(`INSERT OR REPLACE INTO outlog_skips (consumer, after_position, through_position, skipped_at) VALUES ('crm', ?, ?, 1)`, open[0]-1, head)
	for _, position := range open {
		h.ledger[position-1].state, h.ledger[position-1].read = delivery.Skipped, true
	}
}

// check compares every reader with the ledger.
func (h *history) check() {
	t, ctx, q := h.t, h.t.Context(), h.db.Reader()
	waiting, failing, dead := h.count(in(delivery.Waiting)), h.count(in(delivery.Failing)), h.count(in(delivery.Dead))
	unread := h.where(func(e *entry) bool { return e.state == delivery.Waiting && !e.read })
	filtered := h.count(func(e *entry) bool { return e.filtered })

	s, err := admin.ReadStatus(ctx, h.db)
	require.NoError(t, err)
	c := s.Consumers[0]
	require.Equal(t, []int64{waiting, failing, dead, waiting + failing, int64(len(unread))}, []int64{c.Waiting, c.Failing, c.Dead, c.Due, c.LagEvents}, "status")
	require.Equal(t, h.count(func(e *entry) bool { return e.read && e.Position > h.cursor }), c.FinishedOrParkedAhead, "passed")
	if len(unread) > 0 {
		var b delivery.Backlog
		require.NoError(t, b.ReadLag(ctx, q, "crm", h.cursor, h.ledger[unread[0]-1].CreatedAt.Add(time.Hour), false))
		require.Equal(t, 3600.0, b.LagSeconds, "the age of the oldest")
	}

	cursors, err := health.ReadCursors(ctx, q, true)
	require.NoError(t, err)
	facts := health.ConsumerFacts{Consumer: cursors.Consumers[0], Live: &consumer.Status{}}
	require.NoError(t, facts.ReadPending(ctx, q, h.db.Now()))
	require.Equal(t, waiting, facts.Pending.Unread+facts.Waiting, "health")

	for _, state := range []delivery.State{delivery.Waiting, delivery.Failing, delivery.Dead, delivery.Delivered} {
		page, err := delivery.Page{Consumer: "crm", State: state, Limit: len(h.ledger)}.List(ctx, h.db)
		require.NoError(t, err)
		var listed []int64
		for _, d := range page {
			listed = append(listed, d.Position)
		}
		require.ElementsMatch(t, h.where(in(state)), listed, "the list of %s events", state)
	}

	recent, err := delivery.CountRecent(ctx, q, "crm", h.cursor)
	require.NoError(t, err)
	require.Equal(t, delivery.RecentCounts{Delivered: h.count(in(delivery.Delivered)), Skipped: filtered}, *recent)

	replay, err := admin.Replay{Consumer: "crm", Since: time.Unix(1, 0)}.Preview(ctx, h.db)
	require.NoError(t, err)
	require.Equal(t, []int64{h.count(isOffered), filtered}, []int64{int64(replay.Len()), int64(replay.Skipped)}, "replay")

	leftOut, err := delivery.CountInSkippedRanges(ctx, q, "crm")
	require.NoError(t, err)
	require.Equal(t, h.count(in(delivery.Skipped))-filtered, leftOut, "skipped by resets")

	for _, e := range h.ledger {
		if e.state == "" { // inside a skipped range it counts as skipped
			continue
		}
		outcomes, err := delivery.Outcomes(ctx, q, e.EventID, e.Position, e.Type)
		require.NoError(t, err)
		got := outcomes[0].StatusAt(h.db.Now())
		require.Equal(t, []any{cmp.Or(e.state, delivery.NotSubscribed), e.filtered}, []any{got.State, got.Reason == delivery.Filtered}, "the event at position %d", e.Position)
	}
}

// TestReadersAgreeWithTheLedger: after each step of a random history, all counts, lists and
// states are those of the ledger, on both sides of the cursor.
func TestReadersAgreeWithTheLedger(t *testing.T) {
	seed, afterCursor := testkit.Seed(t), map[delivery.State]bool{}
	for round := uint64(0); round < 2 || round < 50 && len(afterCursor) < 6; round++ {
		h := newHistory(t, seed+round)
		for range 8 {
			h.append("order.placed", delivery.Waiting)
		}
		for range 100 {
			h.step()
			h.check()
			for _, e := range h.ledger[h.cursor:] {
				if e.read {
					afterCursor[e.state] = true
				}
			}
		}
		removed, err := admin.Remove(t.Context(), h.db, "crm")
		require.NoError(t, err)
		require.Equal(t, h.count(in(delivery.Waiting, delivery.Failing, delivery.Dead)), removed.Undelivered)
	}
	require.Len(t, afterCursor, 6, "the histories had only these states after the cursor: %v", slices.Sorted(maps.Keys(afterCursor)))
}
