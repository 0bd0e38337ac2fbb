package chaos

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/examples/orders"
	"outlog/internal/health"
)

// correctHistory returns a history without violations: order a with two lines of one SKU, order b
// cancelled.
func correctHistory() (*databaseState, []order) {
	list := []order{
		{id: "a", eventID: "a1", body: orders.Order{Lines: []orders.Line{{SKU: "x", Qty: 1}, {SKU: "x", Qty: 2}}}},
		{id: "b", eventID: "b1", shouldCancel: true, body: orders.Order{Lines: []orders.Line{{SKU: "x", Qty: 5}}}},
	}
	f := &databaseState{
		log:           map[string]loggedEvent{},
		byVersion:     map[string]map[int64]loggedEvent{},
		orders:        map[string]bool{"a": true, "b": true},
		appliedAt:     map[string]map[string]int64{},
		parked:        map[string]map[string]bool{},
		notifications: map[string]int{"a1": 1, "b1": 1, "b2": 1},
		reservations:  map[string]map[string]reservation{"a": {"x": {3, "a1"}}},
	}
	for i, e := range []loggedEvent{{"a1", 1, "a", 1}, {"b1", 2, "b", 1}, {"b2", 3, "b", 2}} {
		f.log[e.id] = e
		putNested(f.byVersion, e.orderID, e.version, e)
		for _, name := range Consumers {
			putNested(f.appliedAt, name, e.id, int64(i))
		}
	}
	return f, list
}

// TestCompareDatabase breaks one promise after the other.
func TestCompareDatabase(t *testing.T) {
	type counts struct{ lost, duplicated, outOfOrder, ghosts int }
	for name, c := range map[string]struct {
		change func(f *databaseState)
		want   counts
	}{
		"kept":                       {func(f *databaseState) {}, counts{}},
		"applied at the same time":   {func(f *databaseState) { f.appliedAt["inventory"]["b2"] = 1 }, counts{}},
		"event not in the log":       {func(f *databaseState) { delete(f.byVersion, "a"); delete(f.log, "a1") }, counts{lost: 1, ghosts: 4}},
		"not applied":                {func(f *databaseState) { delete(f.appliedAt["inventory"], "a1") }, counts{lost: 1}},
		"parked":                     {func(f *databaseState) { putNested(f.parked, "notifications", "a1", true) }, counts{lost: 1}},
		"no notification":            {func(f *databaseState) { delete(f.notifications, "b2") }, counts{lost: 1}},
		"reservation missing":        {func(f *databaseState) { delete(f.reservations, "a") }, counts{lost: 1}},
		"reservation too small":      {func(f *databaseState) { f.reservations["a"]["x"] = reservation{2, "a1"} }, counts{lost: 1}},
		"cancelled, still reserved":  {func(f *databaseState) { putNested(f.reservations, "b", "x", reservation{5, "b1"}) }, counts{lost: 1}},
		"reservation doubled":        {func(f *databaseState) { f.reservations["a"]["x"] = reservation{6, "a1"} }, counts{duplicated: 1}},
		"two notifications":          {func(f *databaseState) { f.notifications["a1"] = 2 }, counts{duplicated: 1}},
		"order that no client knows": {func(f *databaseState) { f.orders["c"] = true }, counts{duplicated: 1}},
		"clock set back":             {func(f *databaseState) { f.appliedAt["inventory"]["b2"] -= clockJump.Microseconds() }, counts{}},
		"version 2 first":            {func(f *databaseState) { f.appliedAt["inventory"]["b2"] = 0 }, counts{outOfOrder: 1}},
		"applied, not in the log":    {func(f *databaseState) { f.appliedAt["inventory"]["z"] = 9 }, counts{ghosts: 1}},
		"notified, not in the log":   {func(f *databaseState) { f.notifications["z"] = 1 }, counts{ghosts: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			f, list := correctHistory()
			c.change(f)
			var v auditResult
			v.compareDatabase(f, list, []string{"gone"})
			require.Equal(t, c.want, counts{v.Lost, v.Duplicated, v.OutOfOrder, v.Ghosts})
		})
	}
}

// A slow service has lost nothing, so the wait ends only when the work is done or stands still.
func TestAwaitZero(t *testing.T) {
	for _, stopsAt := range []int64{0, 3} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			left := func() (int64, error) { return max(10-int64(time.Since(began)/time.Minute), stopsAt), nil }
			require.NoError(t, awaitZero(t.Context(), 2*time.Minute, left))
			want := map[int64]time.Duration{0: 10 * time.Minute, 3: 9 * time.Minute}[stopsAt]
			require.WithinDuration(t, began.Add(want), time.Now(), time.Second)
		})
	}
}

func TestRemainingWorkFallsAlthoughTheEstimatedLagRises(t *testing.T) {
	const head = 8_000_000
	relayAt := func(position, estimatedLag int64) int64 {
		cursors := health.Cursors{Consumers: make([]health.Consumer, len(Consumers))}
		cursors.Relay.Position = position
		cursors.Relay.LagEvents = estimatedLag
		return remainingWork(head, cursors)
	}

	require.Less(t, relayAt(3_500_000, 90_000), relayAt(2_000_000, 40_000))
	require.Positive(t, relayAt(head-1, 1))
	require.Zero(t, relayAt(head, 0))
}
