package orders

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/ops"
	"outlog/outbox"
	"outlog/store"
)

// placeExperiment places an order through the page's form, and returns its id a second later.
func (s *servedShop) placeExperiment(id string) string {
	response := s.send(formRequest(url.Values{"experiment": {id}}))
	require.Equal(s.t, http.StatusSeeOther, response.Code)
	next, err := response.Result().Location()
	require.NoError(s.t, err)

	time.Sleep(time.Second)
	return next.Query().Get("order")
}

func TestRetryAfterARollbackReservesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServedShop(t)

		s.placeExperiment("repeat")

		page := s.get("/shop")
		require.Contains(t, page, "Attempts of inventory: 2")
		require.Regexp(t, `Inbox rows for <code>\w{26}</code>: 1\.\s+Reservations: 1\.`, page)
		require.Contains(t, s.get("/inventory"), `"reserved":2`)
	})
}

func TestInboxRefusesADuplicate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServedShop(t)
		order, err := s.Show(t.Context(), s.placeExperiment(""))
		require.NoError(t, err)
		_, err = s.Cancel(t.Context(), "", s.placeExperiment("repeat"))
		require.NoError(t, err)
		s.node.Drain(t.Context())
		offer := func(eventID string) *httptest.ResponseRecorder {
			return s.send(formRequest(url.Values{"do": {"duplicate"}, "id": {order.OrderID}, "event": {eventID}}))
		}
		require.Contains(t, s.get("/shop"), "Offer OrderCreated to inventory again")
		require.Equal(t, http.StatusBadRequest, offer("unknown").Code)
		require.NoError(t, s.node.StopConsumer(t.Context(), Inventory))

		next, err := offer(order.Events[0].ID).Result().Location()

		require.NoError(t, err)
		require.Contains(t, s.get("/shop?"+next.RawQuery), "read the event again. The cursor is at 0.")

		require.NoError(t, s.node.Handle(Consumers()[0]))
		s.node.Drain(t.Context())
		require.Contains(t, s.get("/shop?"+next.RawQuery), "its inbox has refused it. The cursor is at 3.")
		require.Contains(t, s.get("/inventory"), `"reserved":2`)
		unchanged, err := s.Show(t.Context(), order.OrderID)
		require.NoError(t, err)
		require.Equal(t, order, unchanged)
	})
}

func TestPausedInventoryIsOfferedNoDuplicate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServedShop(t)
		order, err := s.Show(t.Context(), s.placeExperiment(""))
		require.NoError(t, err)
		s.node.Drain(t.Context())
		require.NoError(t, s.node.Update(t.Context(), func(tx *store.Tx) error {
			_, err := tx.ExecContext(t.Context(), `UPDATE outlog_consumers SET paused = 1 WHERE name = ?`, Inventory)
			return err
		}))

		response := s.send(formRequest(url.Values{"do": {"duplicate"}, "id": {order.OrderID}, "event": {order.Events[0].ID}}))

		require.Equal(t, http.StatusBadRequest, response.Code)
		require.NotContains(t, s.get("/shop"), "to inventory again")
	})
}

func TestTemporaryFailureHoldsBackOnlyItsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServedShop(t)
		_, err := s.Cancel(t.Context(), "", s.placeExperiment("backoff"))
		require.NoError(t, err)

		other := s.placeExperiment("")
		s.node.Applied(Notifications, outbox.Event{AggregateID: other})
		require.Contains(t, s.get("/shop"), "behind this order's earlier event")

		s.node.Drain(t.Context())
		require.Regexp(t, `(?s), 3s later.*, 6s later.*, 12s later.*Notifications: 2\.`, s.get("/shop"))
	})
}

func TestPoisonEventWaitsForARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newServedShop(t)
		ops.Routes(s.mux, s.node.Node)
		order, err := s.Show(t.Context(), s.placeExperiment("poison"))
		require.NoError(t, err)
		poison := outbox.Event{ID: order.Events[0].ID}
		s.node.Dead(Notifications, poison)

		form := url.Values{"do": {"redrive"}, "consumer": {Notifications}, "event": {poison.ID}, "confirm": {"yes"}}
		retry := httptest.NewRequest(http.MethodPost, "/status/act", strings.NewReader(form.Encode()))
		retry.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		require.Equal(t, http.StatusSeeOther, s.send(retry).Code)
		s.node.Drain(t.Context())

		s.node.Applied(Notifications, poison)
	})
}

// Failures of many orders in a row trip a consumer's circuit breaker.
func TestManyExperimentsFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const orders = 20
		s := newServedShop(t)
		for _, id := range []string{"repeat", "backoff"} {
			for range orders / 2 {
				require.Equal(t, http.StatusSeeOther, s.send(formRequest(url.Values{"experiment": {id}})).Code)
			}
		}

		time.Sleep(time.Minute)

		require.Equal(t, orders, s.countRows("reservations"))
		require.Equal(t, orders, s.countRows("notifications"))
	})
}
