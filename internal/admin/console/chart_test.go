package console

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/parked"
)

// TestChart: failures stack on deliveries in the bar of their time, a single one stays visible,
// and the axis has round times.
func TestChart(t *testing.T) {
	from := time.Date(2026, 12, 1, 3, 20, 0, 0, time.UTC)
	c := drawChart([]parked.Minute{{Start: from, Delivered: 500, Failed: 1}, {Start: from.Add(30 * time.Minute), Failed: 300}}, from, periodByName("1h"))
	require.Equal(t, []int64{600, 500, 301}, []int64{c.TopCount, c.Delivered, c.Failed})
	require.Len(t, c.Bars, 2)
	require.InDelta(t, 83.3, c.Bars[0].DeliveredHeight, .1)
	require.InDelta(t, 2, c.Bars[0].FailedHeight, .01)
	require.InDelta(t, c.Bars[0].DeliveredY, c.Bars[0].FailedY+c.Bars[0].FailedHeight, .01)
	require.InDelta(t, 50, c.Bars[1].X, 1)
	require.Equal(t, "Dec 1 03:50 UTC: 0 delivered, 300 failed", c.Bars[1].Label)
	require.Zero(t, c.Bars[1].DeliveredHeight)
	var labels []string
	for _, tick := range c.Ticks {
		labels = append(labels, tick.Label)
	}
	require.Equal(t, []string{"03:30", "03:45", "04:00", "04:15"}, labels)
	require.Empty(t, drawChart(nil, from, periodByName("7d")).Bars)
}
