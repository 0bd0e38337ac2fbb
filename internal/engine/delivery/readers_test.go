package delivery_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/internal/health"
	"outlog/store"
)

// Throughout a random history, all counts, lists and states are those of the ledger.
func TestReadersAgreeWithTheLedger(t *testing.T) {
	const steps, stepsPerFullCheck = 200, 8
	maxRounds := testkit.Sized[uint64](1, 50)
	seed := testkit.Seed(t)
	notSeenAfterCursor := []delivery.State{
		delivery.Waiting, delivery.Running, delivery.Failing, delivery.Dead,
		delivery.Delivered, delivery.GivenUp, filtered, setAside,
	}

	for round := uint64(0); round < maxRounds && len(notSeenAfterCursor) > 0; round++ {
		h := newHistory(t, seed+round)
		for range 8 {
			h.append(h.newOrder())
		}

		for step := range steps {
			if step == steps/2 {
				h.restoreBackup()
			}
			h.step()
			h.checkServiceCounts()
			if step%stepsPerFullCheck != 0 {
				continue
			}

			h.checkStatusCounts()
			h.checkFinishedCounts()
			h.checkLists()
			h.checkEachEvent()

			notSeenAfterCursor = slices.DeleteFunc(notSeenAfterCursor, func(state delivery.State) bool {
				return slices.ContainsFunc(h.entriesIn(state), h.isReadAhead)
			})
		}

		h.exec(`UPDATE outlog_consumers SET running = 0`)
		removed, err := admin.Remove(t.Context(), h.db, "crm")
		require.NoError(t, err)
		unfinished := h.entriesIn(delivery.Waiting, delivery.Running, delivery.Failing, delivery.Dead, setAside)
		require.EqualValues(t, len(unfinished), removed.Undelivered)
	}
	if testkit.Whole() { // One round may miss a state.
		require.Empty(t, notSeenAfterCursor)
	}
}

func (h *history) isReadAhead(e *entry) bool { return e.isRead && e.Position > h.cursor }

// readAsService reads crm's state as health checks and metrics do, through the cache.
func (h *history) readAsService() (facts health.ConsumerFacts) {
	ctx := h.t.Context()
	err := h.cache.View(ctx, h.db, func(q store.Querier) error {
		cursors, err := health.ReadCursors(ctx, q, true)
		require.NoError(h.t, err)

		// The alarm about a receiver that is gone always quotes the count.
		facts = health.ConsumerFacts{Consumer: cursors.Consumers[0], Live: &consumer.Status{}}
		facts.Paused = true
		facts.PausedBy = parked.ByReceiver
		require.NoError(h.t, facts.ReadLag(ctx, q, "crm", facts.Position, h.now(), false))
		return facts.ReadPending(ctx, q, h.now())
	})
	require.NoError(h.t, err)
	return facts
}

func (h *history) checkStatusCounts() {
	status, err := admin.ReadStatus(h.t.Context(), h.db)
	require.NoError(h.t, err)
	h.checkBacklog(status.Consumers[0].Backlog)
}

func (h *history) checkServiceCounts() {
	facts := h.readAsService()
	h.checkBacklog(facts.Backlog)
	require.EqualValues(h.t, len(h.entriesIn(delivery.Waiting, delivery.Running)), facts.Pending.Waiting, "alarm")

	var firstUnreadDue int64
	if due := unread(h.entriesIn(delivery.Waiting)); len(due) > 0 {
		firstUnreadDue = due[0].Position
	}
	require.Equal(h.t, firstUnreadDue, facts.Pending.Delay.FirstUnread, "the event that shows a stall")

	lag, err := delivery.CountEventsAfter(h.t.Context(), h.db.Reader(), h.cursor)
	require.NoError(h.t, err)
	require.Len(h.t, where(h.ledger, func(e *entry) bool { return e.Position > h.cursor }), int(lag))
}

func (h *history) checkBacklog(b delivery.Backlog) {
	t := h.t
	require.EqualValues(t, len(h.entriesIn(delivery.Waiting, delivery.Running)), b.Waiting, "untried")
	require.EqualValues(t, len(h.entriesIn(delivery.Waiting, delivery.Running, delivery.Failing)), b.Due, "due")
	require.EqualValues(t, len(h.entriesIn(delivery.Running)), b.InFlight, "running")
	require.EqualValues(t, len(h.entriesIn(delivery.Failing)), b.Failing, "failing")
	require.EqualValues(t, len(h.entriesIn(delivery.Dead, setAside)), b.Dead, "dead")
	require.EqualValues(t, len(where(h.ledger, h.isReadAhead)), b.FinishedOrParkedAhead, "read ahead")

	lagging := unread(h.entriesIn(delivery.Waiting))
	require.EqualValues(t, len(lagging), b.LagEvents, "lag")
	if len(lagging) > 0 {
		require.Equal(t, h.now().Sub(lagging[0].CreatedAt).Seconds(), b.LagSeconds)
	}
}

func byStartTime(a, b *entry) int { return a.startedAt.Compare(b.startedAt) }

func (h *history) checkFinishedCounts() {
	t, ctx := h.t, h.t.Context()

	recent, err := delivery.CountRecent(ctx, h.db.Reader(), "crm", h.cursor)
	require.NoError(t, err)
	require.EqualValues(t, len(h.entriesIn(delivery.Delivered)), recent.Delivered)
	require.EqualValues(t, len(h.entriesIn(filtered)), recent.Skipped)

	replay, err := admin.Replay{Consumer: "crm", Since: time.Unix(1, 0)}.Preview(ctx, h.db)
	require.NoError(t, err)
	require.Len(t, h.entriesIn(delivery.Delivered, filtered), replay.Len())
	require.Len(t, h.entriesIn(filtered), replay.Skipped)

	skippedByResets, err := delivery.CountInSkippedRanges(ctx, h.db.Reader(), "crm")
	require.NoError(t, err)
	require.EqualValues(t, len(h.entriesIn(delivery.Skipped)), skippedByResets)
}

// list returns the entries of a list, and checks the label of each.
func (h *history) list(page delivery.Page) []*entry {
	page.Consumer = "crm"
	page.Limit = cmp.Or(page.Limit, 2*len(h.ledger)) // An event that is listed twice must fit.
	deliveries, err := admin.ListDeliveries(h.t.Context(), h.db, page)
	require.NoError(h.t, err)

	listed := []*entry{}
	for _, d := range deliveries {
		e := where(h.ledger, func(e *entry) bool { return e.EventID == d.EventID })[0]
		h.checkStatus(e, d.Status)
		listed = append(listed, e)
	}
	return listed
}

func (h *history) checkLists() {
	t := h.t
	require.Equal(t, h.entriesIn(delivery.Waiting, delivery.Running), h.list(delivery.Page{State: delivery.Waiting}))
	require.Equal(t, h.entriesIn(delivery.Dead, setAside), h.list(delivery.Page{State: delivery.Dead}))
	require.ElementsMatch(t, h.entriesIn(delivery.Failing), h.list(delivery.Page{State: delivery.Failing}))
	require.ElementsMatch(t, h.entriesIn(delivery.Delivered), h.list(delivery.Page{State: delivery.Delivered}))

	running := h.list(delivery.Page{State: delivery.Running})
	require.ElementsMatch(t, h.entriesIn(delivery.Running), running)
	require.True(t, slices.IsSortedFunc(running, byStartTime), "longest first")
}

func (h *history) checkEachEvent() {
	for _, e := range h.ledger {
		if e.state == delivery.NotSubscribed { // Inside a skipped range, it counts as skipped.
			continue
		}
		outcomes, err := delivery.Outcomes(h.t.Context(), h.db.Reader(), e.EventID, e.Position, e.Type)
		require.NoError(h.t, err)
		h.checkStatus(e, outcomes[0].StatusAt(h.now()))
	}
}

func (h *history) checkStatus(e *entry, status delivery.Status) {
	shown := delivery.State(status.Label())
	if status.Reason == delivery.Filtered {
		shown = filtered
	}
	require.Equal(h.t, e.state, shown, "the event at position %d", e.Position)

	if e.state.IsWaiting() {
		require.Equal(h.t, delivery.Waiting, status.State, "the released state")
	}
}

func TestDeliveredListHasEachEventOnceInTheOrderOfDelivery(t *testing.T) {
	h := newHistory(t, 0)
	sentTwice := h.append(h.newOrder())
	withoutResponse := h.append(h.newOrder())
	sentOnce := h.append(h.newOrder())
	list := func() []*entry { return h.list(delivery.Page{State: delivery.Delivered}) }

	for _, e := range []*entry{sentTwice, sentOnce} {
		h.deliver(e)
		h.storeSuccessResponse(e)
		h.passTime(time.Minute)
	}
	h.deliver(withoutResponse)
	require.Equal(t, []*entry{withoutResponse, sentOnce, sentTwice}, list())

	h.resend(sentTwice)
	require.Equal(t, []*entry{withoutResponse, sentOnce}, list())

	h.passTime(time.Minute)
	h.deliver(sentTwice)
	h.storeSuccessResponse(sentTwice)
	require.Equal(t, []*entry{sentTwice, withoutResponse, sentOnce}, list())
	require.Equal(t, []*entry{sentTwice}, h.list(delivery.Page{State: delivery.Delivered, Limit: 1}))

	h.exec(`UPDATE outlog_consumers SET types = '["user.*"]'`)
	require.Len(t, list(), 3, "the events of a removed type stay delivered")
}

func TestSkippedEventsPushNoDeliveryOutOfTheList(t *testing.T) {
	h := newHistory(t, 0)
	withResponse := h.append(h.newOrder())
	withoutResponse := h.append(h.newOrder())
	h.deliver(withResponse)
	h.storeSuccessResponse(withResponse)
	h.deliver(withoutResponse)

	h.exec(`
		WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?1)
		INSERT INTO outlog_inbox (consumer, event_id, position, applied_at)
		SELECT 'crm', printf('7%025d', i), ?2 + i, 0 FROM n`,
		parked.KeptResponses, withoutResponse.Position)

	require.ElementsMatch(t, h.ledger, h.list(delivery.Page{State: delivery.Delivered}))
}

func TestTargetThatIsNotRunning(t *testing.T) {
	h := newHistory(t, 0)
	job := h.append(h.newOrder())
	h.beginAttempt(job)
	h.checkpoint()

	h.exec(`UPDATE outlog_consumers SET running = 0`)

	job.state = delivery.Waiting
	h.checkStatusCounts()
	h.checkLists()
}

func TestTimersAreCountedAndListedWhereTheirTypeIsTaken(t *testing.T) {
	h := newHistory(t, 0)
	for i, eventType := range []string{"order.late", "user.idle", "order.early"} {
		timer := h.newOrder()
		timer.Type, timer.NotBefore = eventType, h.now().Add(time.Duration(3-i)*time.Hour)
		h.update(func(ctx context.Context, tx *store.Tx) error {
			_, err := h.log.Append(ctx, tx, timer)
			return err
		})
	}

	status, err := admin.ReadStatus(t.Context(), h.db)
	require.NoError(t, err)
	list, err := admin.ListDeliveries(t.Context(), h.db, delivery.Page{State: delivery.Delayed, Limit: 10})
	require.NoError(t, err)

	crm := status.Consumers[0]
	require.Equal(t, []int64{2, 0, 3}, []int64{crm.Scheduled, crm.Waiting, status.Relay.Scheduled})
	require.Equal(t, h.now().Add(time.Hour), crm.NextDue)
	var listed []string
	for _, d := range list {
		listed = append(listed, fmt.Sprint(d.Type, " ", d.Label(), " ", d.Until.Sub(h.now()), " at ", d.Consumer))
	}
	require.Equal(t, []string{"order.early delayed 1h0m0s at crm", "user.idle delayed 2h0m0s at ", "order.late delayed 3h0m0s at crm"}, listed)
}
