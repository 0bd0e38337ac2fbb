package check

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestResembles(t *testing.T) {
	for pattern, want := range map[string]bool{
		"orderplaced": true, "order.placed": true, "OrderPlace": true, "OrderPlcaed": true, "order*": true,
		"OrderPaid": false, "OrderCancelled": false, "Invoice*": false, "A": false,
	} {
		require.Equal(t, want, resembles(pattern, "OrderPlaced"), pattern)
	}
	for _, pattern := range []string{"OrderPiad", "rOderPaid", "OrderPadi"} {
		require.True(t, resembles(pattern, "OrderPaid"), pattern)
	}
}
