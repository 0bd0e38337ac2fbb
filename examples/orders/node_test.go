package orders

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/node"
	"outlog/outbox"
	"outlog/outlogtest"
	"outlog/store"
)

// newNode returns a node with the service's tables, consumers and checks.
func newNode(t testing.TB) *outlogtest.Node { return newNodeWith(t, Checks()...) }

func newNodeWith(t testing.TB, checks ...store.Check) *outlogtest.Node {
	setup := func(n *node.Node) error {
		n.Store().Register(checks...)
		for _, opts := range Consumers() {
			if err := n.Handle(opts); err != nil {
				return err
			}
		}
		return nil
	}
	options := node.Options{Migrations: []store.Migrations{Migrations()}}
	return outlogtest.New(t, outlogtest.With(options), outlogtest.Setup(setup), outlogtest.RepeatHandlers())
}

// TestOnANode verifies again and again while a real node applies the events.
func TestOnANode(t *testing.T) {
	t.Parallel()
	n, ctx := newNode(t), t.Context()
	verify := func() {
		results, err := n.Store().Verify(ctx)
		require.NoError(t, err)
		for _, result := range results {
			require.True(t, result.OK, "%s: %s", result.Name, result.Detail)
		}
	}

	service := New(n, nil)
	var last Receipt
	var err error
	for i := range 40 {
		last, err = service.Place(ctx, "", sampleOrder)
		require.NoError(t, err)
		if i%2 == 0 {
			last, err = service.Cancel(ctx, "", last.OrderID)
			require.NoError(t, err)
		}
		verify()
	}

	n.Drain(ctx)
	view, err := service.Show(ctx, last.OrderID)
	require.NoError(t, err)
	for _, outcome := range view.Events[0].Consumers {
		require.Equal(t, "applied", outcome.State)
		require.NotNil(t, outcome.AppliedAt)
	}
	verify()

	server := httptest.NewServer(routes(service))
	defer server.Close()

	t.Run("wait reads the caller's own write", func(t *testing.T) {
		for range 20 {
			last, err = service.Place(ctx, "", sampleOrder)
			require.NoError(t, err)
			got := showAfterWait(t, server.URL+"/orders/"+last.OrderID)
			require.Equal(t, "applied", got.Events[0].Consumers[0].State)
			require.Equal(t, "applied", got.Events[0].Consumers[1].State)
		}
	})

	for _, wait := range []string{"soon", "-1s", "0s", "31s"} {
		t.Run("refuses wait="+wait, func(t *testing.T) {
			response := send(t, http.MethodGet, server.URL+"/orders/"+last.OrderID+"?wait="+wait, "")
			requireProblem(t, response, http.StatusBadRequest, "wait")
		})
	}

	t.Run("wait for an unknown order", func(t *testing.T) {
		require.Equal(t, http.StatusNotFound, send(t, http.MethodGet, server.URL+"/orders/nothing?wait=1s", "").status)
	})
}

// TestPayloadOfAnotherOrder: such an event is dead, because no retry can succeed.
func TestPayloadOfAnotherOrder(t *testing.T) {
	n := newNodeWith(t) // the checks would find that there is no such order
	wrong := outbox.Event{
		AggregateType: AggregateType,
		AggregateID:   "1",
		Type:          TypeOrderCreated,
		Data:          OrderCreated{OrderID: "2"},
	}

	n.MustAppend(wrong)
	n.Drain(t.Context())

	n.Dead(Inventory, wrong)
	n.Dead(Notifications, wrong)
}

func routes(s *Service) http.Handler {
	mux := http.NewServeMux()
	s.Routes(mux)
	return mux
}

// TestOrderSurvivesACrash: wherever the node crashes, an order that was accepted is
// reserved and notified once, and one that was not does not exist.
func TestOrderSurvivesACrash(t *testing.T) {
	for _, point := range []outlogtest.Point{
		outlogtest.BeforeCommit,
		outlogtest.AfterPublish,
		outlogtest.AfterHandler,
		outlogtest.AfterApply,
	} {
		t.Run(string(point), func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.CrashAt(point, 1)

			receipt, err := New(n, nil).Place(t.Context(), "", sampleOrder)
			n.Reopen(t.Context())
			n.Drain(t.Context())

			if err != nil {
				require.ErrorIs(t, err, outlogtest.ErrCrashed)
				n.Appended()
				return
			}
			created := outbox.Event{AggregateID: receipt.OrderID, ID: receipt.EventID}
			n.Appended(created)
			n.Applied(Inventory, created)
			n.Applied(Notifications, created)
		}) // The node's cleanup checks the service's tables.
	}
}

// showAfterWait gets an order with the longest wait, and asks again if a busy machine has used it up.
func showAfterWait(t *testing.T, url string) (view View) {
	const tries = 4
	for range tries {
		began := time.Now()
		view = decode[View](t, send(t, http.MethodGet, url+"?wait="+maxWait.String(), ""))
		if time.Since(began) < maxWait {
			break
		}
	}
	return view
}
