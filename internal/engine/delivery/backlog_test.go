package delivery_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/engine/parked"
	"outlog/outbox"
	"outlog/store"
)

// appendInvoices adds events of a type that crm does not take. The ledger leaves them out.
func (h *history) appendInvoices(count int) {
	invoice := outbox.Event{AggregateType: "invoice", AggregateID: "1", Type: "invoice.sent", Data: 1}
	for events := range slices.Chunk(slices.Repeat([]outbox.Event{invoice}, count), 500) {
		h.update(func(ctx context.Context, tx *store.Tx) error {
			_, err := h.log.Append(ctx, tx, events...)
			return err
		})
	}
}

func TestOtherTypesDoNotHideABacklog(t *testing.T) {
	const invoices = delivery.CountLimit + 500
	h := newHistory(t, testkit.Seed(t))
	h.appendInvoices(invoices)
	first := h.append(h.newOrder())

	for range testkit.Sized(3, 20) {
		h.append(h.newOrder())
		h.advance(time.Minute)

		facts := h.readAsService()

		h.checkBacklog(facts.Backlog)
		require.Equal(t, h.now().Sub(first.CreatedAt), facts.Pending.Delay.Age)
	}

	h.exec(`UPDATE outlog_consumers SET types = '["unused"]'`)
	require.Zero(t, h.readAsService().Waiting, "after a change of types")
}

// parkAll parks all events at crm in one state.
func (h *history) parkAll(state parked.State) {
	h.exec(`INSERT INTO outlog_parked (consumer, event_id, position, aggregate_type, aggregate_id, state, parked_at)
		SELECT 'crm', event_id, position, aggregate_type, aggregate_id, ?, 0 FROM outbox`, string(state))
	h.deliverAll()
}

func TestSetAsideEventsDoNotHideAnError(t *testing.T) {
	const deadPosition = 2
	for name, events := range map[string]int{"a few": 5, "more than are compared": 1100} {
		t.Run(name, func(t *testing.T) {
			h := newHistory(t, 0)
			h.appendInvoices(events)
			h.parkAll(parked.Dead)
			var others []int64
			for position := int64(1); position <= int64(events); position++ {
				if position != deadPosition {
					others = append(others, position)
				}
			}

			h.update(func(ctx context.Context, tx *store.Tx) error {
				return h.queue.SetAside(ctx, tx, "invoice.sent", others)
			})

			require.EqualValues(t, deadPosition, h.readAsService().TypicalDead.Position)
		})
	}
}

func (h *history) advance(d time.Duration) { h.clock.Add(int64(d.Seconds())) }

// deliverAll lets crm pass all events, which counts as their delivery.
func (h *history) deliverAll() {
	h.exec(`UPDATE outlog_consumers SET position = (SELECT max(position) FROM outbox)`)
}

func TestPeriodSelectsByTheTimeOfTheAppend(t *testing.T) {
	h := newHistory(t, 0)
	for range 4 {
		h.append(h.newOrder())
		h.advance(time.Hour)
	}
	h.deliverAll()
	since, until := h.ledger[1].CreatedAt, h.ledger[2].CreatedAt

	page := delivery.Page{Consumer: "crm", State: delivery.Delivered, Filter: delivery.Filter{Since: since, Until: until}, Limit: 10}
	list, err := page.List(t.Context(), h.db)
	require.NoError(t, err)
	replay, err := admin.Replay{Consumer: "crm", Since: since, Until: until}.Preview(t.Context(), h.db)
	require.NoError(t, err)

	require.Len(t, list, 2)
	require.Equal(t, []int64{2, 3}, replay.Positions("crm"))
}
