package target_test

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/manage"
	"outlog/node"
	"outlog/outlogtest"
	"outlog/target"
)

// slowBank returns a webhook whose receiver answers after a delay.
func slowBank(delay time.Duration) target.Webhook {
	return target.Webhook{URL: "http://127.0.0.1/", Transport: transportFunc(func(r *http.Request) (*http.Response, error) {
		select {
		case <-time.After(delay):
			return httptest.NewRecorder().Result(), nil
		case <-r.Context().Done():
			return nil, r.Context().Err()
		}
	})}
}

func TestPostEndsAtTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		within := func(limit time.Duration) context.Context {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			t.Cleanup(cancel)
			return ctx
		}
		bank := slowBank(2 * time.Minute)

		require.NoError(t, bank.Post(within(5*time.Minute), "1", 500))
		require.EqualError(t, bank.Post(within(time.Minute), "1", 500), "no answer: timed out after 1m, its context's deadline")
		require.EqualError(t, bank.Post(t.Context(), "1", 500), "no answer: timed out after 30s, the limit of a call whose context has no deadline")

		stopped, stop := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, stop)
		require.ErrorIs(t, bank.Post(stopped, "1", 500), context.Canceled)
	})
}

func TestPostOfACancelledJobRunsToItsAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		charged := event.Define[int]("order", "Charged")
		bank := slowBank(10 * time.Second)
		route := charged.Do(func(ctx context.Context, e consumer.Event[int]) error {
			if err := bank.Post(ctx, e.ID, e.Data); err != nil {
				return err
			}
			require.Error(t, bank.Post(ctx, e.ID, e.Data), "no further call begins")
			return nil
		})
		n := outlogtest.New(t, outlogtest.With(node.Options{NoBroker: true, Logger: slog.New(slog.DiscardHandler)}),
			outlogtest.Handle(consumer.Options{Name: "bank", Start: consumer.Beginning, Routes: []consumer.Route{route}}))
		job := n.MustAppend(charged.Event("7", 500))[0]
		time.Sleep(time.Second)

		require.ErrorIs(t, manage.Cancel(t.Context(), n.Node, "bank", job.ID, ""), manage.ErrDelivered)
	})
}
