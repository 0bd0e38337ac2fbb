package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/manage"
	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
)

// These tests check what the manual says about the shop. The manual's own tests are in shop_test.go.

func request(n *outlogtest.Node, method, url string) (status int, body string) {
	response := httptest.NewRecorder()
	n.Handler.ServeHTTP(response, httptest.NewRequest(method, url, nil))
	return response.Code, strings.TrimSpace(response.Body.String())
}

func statusOf(t *testing.T, n *outlogtest.Node, id string) (status string) {
	t.Helper()
	require.NoError(t, n.Store().Reader().QueryRowContext(t.Context(), `SELECT status FROM orders WHERE id = ?`, id).Scan(&status))
	return status
}

func TestOrdersOverHTTP(t *testing.T) {
	t.Setenv("ALARM_URL", "")
	t.Setenv("HEARTBEAT_URL", "")
	n := outlogtest.New(t, withTables, outlogtest.Setup(setUpWithAlarms), outlogtest.RepeatHandlers())

	for _, test := range []struct{ name, qty, want string }{
		{"a small order is paid", "2", `{"status":"paid","reserved":2}`},
		{"a larger order is declined", "20", `{"status":"declined","reserved":20}`},
		{"an invalid amount fails", "200", `{"status":"failed","reserved":200}`},
	} {
		t.Run(test.name, func(t *testing.T) {
			_, id := request(n, "POST", "/orders?qty="+test.qty)
			n.Drain(t.Context())

			_, order := request(n, "GET", "/orders/"+id)
			require.Equal(t, test.want, order)
		})
	}

	t.Run("a quantity of zero is refused", func(t *testing.T) {
		status, _ := request(n, "POST", "/orders?qty=0")
		require.Equal(t, http.StatusBadRequest, status)
	})

	t.Run("an unknown order is not found", func(t *testing.T) {
		status, _ := request(n, "GET", "/orders/unknown")
		require.Equal(t, http.StatusNotFound, status)
	})
}

func TestUnpaidOrderBecomesOverdue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := outlogtest.New(t, withTables, outlogtest.Handle(overdue))
		require.NoError(t, placeOrder(t.Context(), n.Node, "1", Order{Qty: 2}))
		n.Drain(t.Context())
		require.Equal(t, "placed", statusOf(t, n, "1"))

		time.Sleep(2 * time.Minute)
		n.Drain(t.Context())

		require.Equal(t, "overdue", statusOf(t, n, "1"))
	})
}

func TestRetryPaysAFailedOrder(t *testing.T) {
	var isFixed atomic.Bool
	charge := func(ctx context.Context, key string, qty int) (string, error) {
		if !isFixed.Load() {
			return "", consumer.Permanent(errors.New("the account is closed"))
		}
		return fakeCharge(ctx, key, qty)
	}
	n := outlogtest.New(t, withTables, outlogtest.Setup(func(n *node.Node) error { return n.Handle(payments(n, charge)) }))
	require.NoError(t, placeOrder(t.Context(), n.Node, "1", Order{Qty: 2}))
	n.Drain(t.Context())
	n.Dead("payments", outbox.Event{AggregateID: "1"})
	records, err := n.Log().Aggregate(t.Context(), outbox.Aggregate{Type: "order", ID: "1"})
	require.NoError(t, err)

	isFixed.Store(true)
	require.NoError(t, manage.Retry(t.Context(), n.Node, "payments", records[0].EventID))
	n.Drain(t.Context())

	require.Equal(t, "paid", statusOf(t, n, "1"))
}

func TestResetReservesAgain(t *testing.T) {
	n := outlogtest.New(t, withTables, outlogtest.Handle(stock))
	n.MustAppend(orderPlaced.Event("1", Order{Qty: 2}))
	n.Drain(t.Context())

	require.NoError(t, manage.Reset(t.Context(), n.Node, "stock", consumer.ResetRequest{To: "beginning"}))
	n.Drain(t.Context())

	n.Applied("stock", outbox.Event{AggregateID: "1"}) // A row that Clear had left would violate the primary key.
}
