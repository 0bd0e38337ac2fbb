package run

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver/document"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/node"
)

// TestMisspelledTypeShows in the health of a running service, and a type that is only rare does not.
func TestMisspelledTypeShows(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver:\n  all: { webhook: "+r.url+" }\n  crm: { pull: true, types: [order_placed, OrderCancelled] }\n"))
	a.emit("1", "OrderPlaced", "1")
	r.next(t, 1)
	ctx := testkit.Limited(t)
	require.NoError(t, s.scanFilters(ctx, s.currentConfig()))
	suspect := slices.DeleteFunc(healthtest.Reasons(t, s.node), func(r node.Reason) bool { return r.Symptom != health.SymptomSuspiciousSetting })
	require.Len(t, suspect, 1)
	require.Equal(t, `deliver.crm.types: "order_placed" matches no recent event; did you mean "OrderPlaced"?`, suspect[0].Detail)
	require.Contains(t, suspect[0].Advice, "`outlog targets reset")
}

// TestCheckCountsWhatNarrowerTypesLeaveOut, among parked events and those after the cursor.
func TestCheckCountsWhatNarrowerTypesLeaveOut(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	config := func(types string) *Config {
		return a.config("deliver:\n  crm: { webhook: " + r.url + ", types: " + types + " }\n  jobs: { pull: true, types: " + types + " }\n")
	}
	r.answer(func(e document.Event) int { return map[bool]int{true: 500, false: 200}[e.AggregateID == "fails"] })
	a.emit("1", "OrderPaid", "1")
	a.emit("fails", "OrderPaid", "2")
	a.emit("fails", "OrderPaid", "3")
	a.emit("fails", "OrderPlaced", "4")
	a.emit("2", "Invoice", "5")
	once(t, config(`"Order*"`))
	for types, want := range map[string][]int64{"OrderPlaced": {2, 3}, "Invoice": {3, 4}, `"Order*"`: {0, 0}, `"*"`: {0, 0}} {
		report, err := check.Config(t.Context(), config(types).Config)
		require.NoError(t, err)
		require.Equal(t, want, []int64{report.Targets[0].LeftOut, report.Targets[1].LeftOut}, types)
		require.Equal(t, want[0] > 0, strings.Contains(fmt.Sprint(report.Warnings), "crm sets aside"), report.Warnings)
	}
}

// TestEverySuspectSettingShows in the health, and not only the first one.
func TestEverySuspectSettingShows(t *testing.T) {
	t.Parallel()
	a, r := newApp(t), newReceiver(t)
	s := launch(t, a.config("deliver:\n  api: { webhook: "+r.url+", method: { OrderPlacd: PUT, OrderCancelled: DELETE } }\n"+
		"  crm: { pull: true, types: order_placed }\n  mail: { pull: true, types: orderplaced }\n"))
	a.emit("1", "OrderPlaced", "1")
	r.next(t, 1)
	ctx := testkit.Limited(t)
	require.NoError(t, s.scanFilters(ctx, s.currentConfig()))
	shown := fmt.Sprint(healthtest.Reasons(t, s.node))
	for _, entry := range []string{`api.method: "OrderPlacd"`, `crm.types: "order_placed"`, `mail.types: "orderplaced"`} {
		require.Contains(t, shown, entry)
	}
	require.NotContains(t, shown, "OrderCancelled", "its events may just be rare")
}
