package console

import (
	"context"
	"log/slog"
	"net/http"
	"net/url"
	"regexp"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/outbox"
	"outlog/outlogtest"
)

// heldOrders is a node whose consumer "mail" holds an event Paid of the orders 1 and 2.
type heldOrders struct {
	t     *testing.T
	node  *outlogtest.Node
	pages http.Handler
	first string // the id of order 1's event
	paid  atomic.Int64
}

func holdOrders(t *testing.T) *heldOrders {
	h := &heldOrders{t: t}
	placed := consumer.Do("Placed", func(context.Context, consumer.Event[int]) error { return nil })
	paid := consumer.Do("Paid", func(context.Context, consumer.Event[int]) error {
		h.paid.Add(1)
		return nil
	})
	release := func(routes ...consumer.Route) outlogtest.Option {
		return outlogtest.Handle(consumer.Options{Name: "mail", Start: consumer.Beginning, Routes: routes})
	}

	h.node = outlogtest.New(t, release(placed, paid))
	h.node.Deploy(t.Context(), release(placed))
	h.first = h.deliver("1", "Paid")
	h.deliver("2", "Paid")
	h.node.Deploy(t.Context(), release(placed, paid))
	h.node.Drain(t.Context())
	h.pages = http.StripPrefix("/status", Handler(h.node.Engine(), slog.New(slog.DiscardHandler)))
	return h
}

func (h *heldOrders) deliver(order, eventType string) (id string) {
	id = h.node.MustAppend(outbox.Event{AggregateType: "order", AggregateID: order, Type: eventType, Data: 1})[0].ID
	h.node.Drain(h.t.Context())
	return id
}

// askToRetryGroup returns the confirmation page of the consumer's first group.
func (h *heldOrders) askToRetryGroup() string {
	_, page := get(h.t, h.pages, "/status/consumer/mail")
	require.Contains(h.t, page, "<b>Paid</b>", "a group names its type")
	fingerprint := regexp.MustCompile(`name="group" value="(\w+)"`).FindStringSubmatch(page)[1]
	return post(h.pages, url.Values{"do": {"redrive"}, "consumer": {"mail"}, "state": {"dead"}, "group": {fingerprint}}).Body.String()
}

// confirm returns the page that follows a confirmation.
func (h *heldOrders) confirm(question string) string {
	form := hiddenFields(question)
	form.Set("payload", "2")
	response := post(h.pages, form)
	h.node.Drain(h.t.Context())
	if response.Code != http.StatusSeeOther {
		return response.Body.String()
	}
	_, page := get(h.t, h.pages, "/status"+response.Header().Get("Location")[1:])
	return page
}

func TestEventIsSentLateOnlyIfItsConfirmationSaidSo(t *testing.T) {
	for _, action := range []string{"redrive", "correct"} {
		t.Run(action, func(t *testing.T) {
			h := holdOrders(t)
			question := post(h.pages, url.Values{"do": {action}, "consumer": {"mail"}, "event": {h.first}}).Body.String()
			require.NotContains(t, question, "arrives late")

			h.deliver("1", "Placed")
			again := h.confirm(question)
			require.Zero(t, h.paid.Load())
			require.Contains(t, again, "1 event arrives late")
			require.NotContains(t, again, "in order")

			h.confirm(again)
			require.NotZero(t, h.paid.Load())
		})
	}

	t.Run("a group that is overtaken whole", func(t *testing.T) {
		h := holdOrders(t)
		question := h.askToRetryGroup()

		h.deliver("1", "Placed")
		h.deliver("2", "Placed")
		again := h.confirm(question)
		require.Zero(t, h.paid.Load())
		require.Contains(t, again, "Send 2 events late?")

		result := h.confirm(h.askToRetryGroup())
		require.Contains(t, result, "Retrying 2 events now.")
		require.NotContains(t, result, "left out")
		require.EqualValues(t, 2, h.paid.Load())
	})

	t.Run("a group that is overtaken in part", func(t *testing.T) {
		h := holdOrders(t)
		question := h.askToRetryGroup()

		h.deliver("1", "Placed")
		result := h.confirm(question)

		require.Contains(t, result, "Retrying 1 event now.")
		require.Contains(t, result, "left out: 1 event of type Paid")
		require.EqualValues(t, 1, h.paid.Load())
	})
}
