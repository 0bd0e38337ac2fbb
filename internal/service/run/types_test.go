package run

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/internal/engine/health"
	"outlog/node"
)

func TestResembles(t *testing.T) {
	for pattern, want := range map[string]bool{
		"orderplaced": true, "order.placed": true, "OrderPlace": true, "OrderPlcaed": true, "order*": true,
		"OrderPaid": false, "OrderCancelled": false, "Invoice*": false, "A": false,
	} {
		require.Equal(t, want, resembles(pattern, "OrderPlaced"), pattern)
	}
}

// TestMisspelledTypeShows in the health of a running service, and a type that is only rare does not.
func TestMisspelledTypeShows(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver:\n  all: { webhook: "+r.url+" }\n  crm: { pull: true, types: [order_placed, OrderCancelled] }\n"))
	a.emit("1", "OrderPlaced", "1")
	r.next(t, 1)
	ctx := testkit.Limited(t)
	require.NoError(t, s.scanFilters(ctx, s.Runner.config))
	suspect := slices.DeleteFunc(s.node.Health(ctx), func(r node.Reason) bool { return r.Symptom != health.Suspect })
	require.Len(t, suspect, 1)
	require.Equal(t, `deliver.crm.types: "order_placed" matches no recent event; did you mean "OrderPlaced"?`, suspect[0].Detail)
}
