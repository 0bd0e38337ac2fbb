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
	return outlogtest.New(t, outlogtest.With(node.Options{Migrations: []store.Migrations{Migrations()}}), outlogtest.Setup(func(n *node.Node) error {
		n.Store().Register(checks...)
		for _, o := range Consumers() {
			if err := n.Handle(o); err != nil {
				return err
			}
		}
		return nil
	}))
}

// TestOnANode verifies again and again while a real node applies the events.
func TestOnANode(t *testing.T) {
	t.Parallel()
	n, ctx := newNode(t), t.Context()
	verify := func() {
		results, err := n.Store().Verify(ctx)
		require.NoError(t, err)
		for _, r := range results {
			require.True(t, r.OK, "%s: %s", r.Name, r.Detail)
		}
	}
	service := New(n, nil)
	var last Receipt
	var err error
	for i := range 40 {
		last, err = service.Place(ctx, "", book)
		require.NoError(t, err)
		if i%2 == 0 {
			last, err = service.Cancel(ctx, "", last.OrderID)
			require.NoError(t, err)
		}
		verify()
	}
	n.Drain(ctx)
	v, err := service.Show(ctx, last.OrderID)
	require.NoError(t, err)
	for _, c := range v.Events[0].Consumers {
		require.Equal(t, "applied", c.State)
		require.NotNil(t, c.AppliedAt)
	}
	verify()

	server := httptest.NewServer(routes(service))
	defer server.Close()
	for range 20 { // read your writes
		last, err = service.Place(ctx, "", book)
		require.NoError(t, err)
		got := showAfterWait(t, server.URL+"/orders/"+last.OrderID)
		require.Equal(t, []string{"applied", "applied"}, []string{got.Events[0].Consumers[0].State, got.Events[0].Consumers[1].State})
	}
	for _, bad := range []string{"soon", "-1s", "0s", "31s"} {
		requireProblem(t, send(t, http.MethodGet, server.URL+"/orders/"+last.OrderID+"?wait="+bad, ""), http.StatusBadRequest, "wait")
	}
	require.Equal(t, http.StatusNotFound, send(t, http.MethodGet, server.URL+"/orders/nothing?wait=1s", "").status)
}

// TestPayloadOfAnotherOrder: it would be about another order at every attempt.
func TestPayloadOfAnotherOrder(t *testing.T) {
	n := newNodeWith(t) // the checks would find that there is no such order
	wrong := outbox.Event{AggregateType: AggregateType, AggregateID: "1", Type: TypeOrderCreated, Data: OrderCreated{OrderID: "2"}}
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
	for _, point := range []outlogtest.Point{outlogtest.BeforeCommit, outlogtest.AfterPublish, outlogtest.AfterHandler, outlogtest.AfterApply} {
		t.Run(string(point), func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.CrashAt(point, 1)
			r, err := New(n, nil).Place(t.Context(), "", book)
			n.Reopen(t.Context())
			n.Drain(t.Context())
			if err != nil {
				require.ErrorIs(t, err, outlogtest.ErrCrashed)
				n.Appended()
				return
			}
			created := outbox.Event{AggregateID: r.OrderID, ID: r.EventID}
			n.Appended(created)
			n.Applied(Inventory, created)
			n.Applied(Notifications, created)
		}) // whose end runs the checks of the service's tables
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
