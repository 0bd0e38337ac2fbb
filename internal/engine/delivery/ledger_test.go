package delivery_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/base/platform"
	"outlog/internal/dev/dbtemplate"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// The ledger has these states in addition to those of package delivery.
const (
	setAside delivery.State = "set aside"
	filtered delivery.State = "filtered"
)

// entry is what the ledger knows of one event.
type entry struct {
	outbox.Record
	state     delivery.State
	isRead    bool      // finished or parked at the target
	startedAt time.Time // start of a running attempt
}

// history changes the tables of the target crm as an application, a dispatcher and an operator do,
// and keeps a ledger that never reads them.
type history struct {
	t             *testing.T
	random        *rand.Rand
	clock         atomic.Int64 // Unix seconds
	db            *store.Engine
	log           *outbox.Log
	cache         delivery.CountCache
	queue         parked.Queue
	ledger        []*entry
	cursor, ahead int64
}

func newHistory(t *testing.T, seed uint64) *history {
	h := &history{t: t, random: rand.New(rand.NewPCG(seed, 0)), queue: parked.Queue{Consumer: "crm"}}
	h.clock.Store(time.Now().Unix())
	h.open(filepath.Join(t.TempDir(), "outlog.db"))
	h.exec(`
		INSERT INTO outlog_consumers (name, position, start_position, types, resendable, running, created_at, updated_at)
		VALUES ('crm', 0, 0, '["order.*"]', 1, 1, 0, 0)`)
	return h
}

func (h *history) now() time.Time { return time.Unix(h.clock.Load(), 0).UTC() }

// open opens the log as its owner.
func (h *history) open(path string) {
	lock, err := platform.Own(path)
	require.NoError(h.t, err)
	h.t.Cleanup(func() { require.NoError(h.t, lock.Release()) })

	db, err := dbtemplate.Open(h.t.Context(), store.Options{Path: path, Synchronous: "NORMAL", Now: h.now})
	require.NoError(h.t, err)
	h.t.Cleanup(func() { require.NoError(h.t, db.Close()) })

	h.db = db.Engine()
	h.log, err = outbox.Open(h.t.Context(), db)
	require.NoError(h.t, err)
}

// restoreBackup continues with a backup of the log, whose positions then have a gap.
func (h *history) restoreBackup() {
	path := filepath.Join(h.t.TempDir(), "outlog.db")
	require.NoError(h.t, h.db.Backup(h.t.Context(), path))
	h.open(path)
}

func (h *history) update(change func(context.Context, *store.Tx) error) {
	h.t.Helper()
	require.NoError(h.t, h.db.Update(h.t.Context(), func(tx *store.Tx) error { return change(h.t.Context(), tx) }))
}

func (h *history) exec(statement string, args ...any) {
	h.t.Helper()
	h.update(func(ctx context.Context, tx *store.Tx) error {
		_, err := tx.ExecContext(ctx, statement, args...)
		return err
	})
}

// newOrder returns an event of a new aggregate.
func (h *history) newOrder() outbox.Event {
	return outbox.Event{AggregateType: "order", AggregateID: fmt.Sprint(len(h.ledger)), Type: "order.placed", Data: 1}
}

func (h *history) append(event outbox.Event) *entry {
	e := &entry{state: delivery.Waiting}
	h.update(func(ctx context.Context, tx *store.Tx) error {
		appended, err := h.log.Append(ctx, tx, event)
		if err != nil {
			return err
		}
		e.Record, err = outbox.GetFrom(ctx, tx, appended[0].ID)
		return err
	})

	h.ledger = append(h.ledger, e)
	return e
}

func (h *history) markRead(e *entry) {
	e.isRead = true
	h.ahead = max(h.ahead, e.Position)
}

// entriesIn returns the entries that have one of the states, in log order.
func (h *history) entriesIn(states ...delivery.State) []*entry {
	return where(h.ledger, func(e *entry) bool { return slices.Contains(states, e.state) })
}

func where(entries []*entry, match func(*entry) bool) []*entry {
	return slices.DeleteFunc(slices.Clone(entries), func(e *entry) bool { return !match(e) })
}

func unread(entries []*entry) []*entry {
	return where(entries, func(e *entry) bool { return !e.isRead })
}

// step makes one random change.
func (h *history) step() {
	switch n := h.random.IntN(60); {
	case n < 5:
		h.passTime(time.Duration(1+h.random.IntN(8)) * time.Minute)
		return
	case n < 21:
		h.append(h.newOrder())
	case n < 23:
		event := h.newOrder()
		event.Type = "user.created"
		h.append(event).state = delivery.NotSubscribed
	case n < 25:
		h.exec(`UPDATE outlog_consumers SET paused = NOT paused`)
	case n == 25:
		h.skipAll()
	default:
		h.changeOneEvent()
	}
	h.checkpoint()
}

// changeOneEvent applies a random change to one of the events for which it is possible.
func (h *history) changeOneEvent() {
	changes := []struct {
		apply      func(*entry)
		candidates []*entry
	}{
		{h.finishAttempt, h.entriesIn(delivery.Waiting)},
		{h.finishAttempt, h.entriesIn(delivery.Waiting, delivery.Running, delivery.Failing)},
		{h.beginAttempt, unread(h.entriesIn(delivery.Waiting))},
		{h.block, unread(h.entriesIn(delivery.Waiting))},
		{h.discard, h.entriesIn(delivery.Failing, delivery.Dead)},
		{h.setAside, unread(h.entriesIn(delivery.Waiting))},
		{h.bringBack, h.entriesIn(setAside)},
		{h.resend, h.entriesIn(delivery.Delivered, filtered, delivery.GivenUp, delivery.Skipped, delivery.NotSubscribed)},
	}

	change := changes[h.random.IntN(len(changes))]
	if len(change.candidates) > 0 {
		change.apply(change.candidates[h.random.IntN(len(change.candidates))])
	}
}

// checkpoint moves the cursor over the events that the target has read.
func (h *history) checkpoint() {
	for _, e := range h.ledger {
		if !e.isRead && e.state != delivery.NotSubscribed {
			break
		}
		h.cursor = e.Position
	}
	h.update(func(ctx context.Context, tx *store.Tx) error {
		return h.queue.SaveCursor(ctx, tx, h.cursor, h.ahead, 0)
	})
}

func (h *history) passTime(d time.Duration) {
	h.clock.Add(int64(d.Seconds()))
}

func (h *history) park(e *entry, state parked.State) {
	h.markRead(e)
	h.update(func(ctx context.Context, tx *store.Tx) error {
		return h.queue.Park(ctx, tx, &e.Record, parked.Wait{State: state})
	})
}

func (h *history) block(e *entry) { h.park(e, parked.Blocked) }

func (h *history) beginAttempt(e *entry) {
	h.park(e, parked.Running)
	e.state = delivery.Running
	e.startedAt = h.now()
}

func (h *history) discard(e *entry) {
	result, err := admin.Discard(h.t.Context(), h.db, admin.Selector{EventID: e.EventID}, "test")
	require.NoError(h.t, err)
	require.Equal(h.t, 1, result.Count)

	h.markRead(e)
	e.state = delivery.GivenUp
}

func (h *history) setAside(e *entry) {
	h.markRead(e)
	h.update(func(ctx context.Context, tx *store.Tx) error { return h.queue.SetAsideOne(ctx, tx, &e.Record) })
	e.state = setAside
}

func (h *history) bringBack(e *entry) {
	h.update(func(ctx context.Context, tx *store.Tx) error { return h.queue.Admit(ctx, tx, []int64{e.Position}) })
	e.state = delivery.Waiting
}

func (h *history) resend(e *entry) {
	wasResent, err := admin.Resend(h.t.Context(), h.db, "crm", e.EventID, "")
	require.NoError(h.t, err)

	wasOffered := e.state != delivery.Skipped && e.state != delivery.NotSubscribed
	require.Equal(h.t, wasOffered, wasResent, "resend of a %s event", e.state)
	if wasResent {
		e.state = delivery.Waiting
	}
}

// finishAttempt stores a random result.
func (h *history) finishAttempt(e *entry) {
	h.markRead(e)
	positions, ids := []int64{e.Position}, []string{e.EventID}
	results := []delivery.State{delivery.Delivered, filtered, delivery.Dead, delivery.Waiting, delivery.Failing}
	e.state = results[h.random.IntN(len(results))]
	isOutage := h.random.IntN(2) == 0

	// A response is stored apart from its success, so a crash can leave either without the other.
	if h.random.IntN(2) == 0 {
		h.storeSuccessResponse(e)
	}

	h.update(func(ctx context.Context, tx *store.Tx) error {
		switch e.state {
		case delivery.Delivered:
			return h.queue.Finish(ctx, tx, positions, nil, ids)
		case filtered:
			return h.queue.Finish(ctx, tx, nil, positions, ids)
		case delivery.Dead:
			return h.queue.Fail(ctx, tx, &e.Record, parked.Failure{Attempt: 1, Dead: true, Error: "no"})
		case delivery.Waiting:
			return h.queue.Postpone(ctx, tx, &e.Record, parked.Wait{State: parked.Delayed, For: time.Hour, Cause: parked.Later})
		}
		return h.queue.Fail(ctx, tx, &e.Record, parked.Failure{Attempt: 1, Uncounted: isOutage, RetryDelay: time.Hour, Error: "no"})
	})
}

func (h *history) storeSuccessResponse(e *entry) {
	response := parked.Response{EventID: e.EventID, Position: e.Position, Attempt: 1, Status: 204, At: h.now()}
	h.update(func(ctx context.Context, tx *store.Tx) error {
		return h.queue.SaveStats(ctx, tx, parked.Stats{Successes: []parked.Response{response}})
	})
}

// deliver stores a success without its response.
func (h *history) deliver(e *entry) {
	h.markRead(e)
	e.state = delivery.Delivered
	h.update(func(ctx context.Context, tx *store.Tx) error {
		return h.queue.Finish(ctx, tx, []int64{e.Position}, nil, []string{e.EventID})
	})
	h.checkpoint()
}

// skipAll does what a reset to now does, and checks its preview.
func (h *history) skipAll() {
	for _, e := range h.entriesIn(delivery.Running) { // A reset waits for running attempts.
		h.finishAttempt(e)
	}
	open := h.entriesIn(delivery.Waiting, delivery.Failing)
	head := h.ledger[len(h.ledger)-1].Position

	announced, repeated, err := delivery.PreviewReset(h.t.Context(), h.db.Reader(), "crm", head, true /* isToNow */)
	require.NoError(h.t, err)
	require.EqualValues(h.t, len(open), announced)
	require.Zero(h.t, repeated)

	h.update(func(ctx context.Context, tx *store.Tx) error {
		_, _, err := h.queue.Drop(ctx, tx, "true")
		return err
	})
	h.exec(`INSERT OR REPLACE INTO outlog_skips (consumer, after_position, through_position, skipped_at) VALUES ('crm', 0, ?, 1)`, head)
	for _, e := range open {
		e.state = delivery.Skipped
	}
	for _, e := range h.ledger {
		e.isRead = true
	}
}
