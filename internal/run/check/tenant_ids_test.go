package check

import (
	"iter"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/deliver/document"
	"outlog/internal/engine/dispatch"
)

func TestTenantConcurrencyNeedsIDsWithColon(t *testing.T) {
	warnings := func(perTenant int, ids ...string) []string {
		var events []document.Event
		for _, id := range ids {
			events = append(events, document.Event{AggregateID: id})
		}
		recent := func(func(string) bool) iter.Seq[document.Event] { return slices.Values(events) }
		target := deliver.Spec{Name: "crm", Schedule: dispatch.Schedule{TenantConcurrency: perTenant}}
		return checkTenantIDs([]deliver.Spec{target}, []eventSample{recent})
	}

	require.Len(t, warnings(4, "17", "18"), 1)
	require.Contains(t, warnings(4, "17")[0], "deliver.crm.tenant_concurrency")
	require.Empty(t, warnings(4, "17", "acme:18"))
	require.Empty(t, warnings(4), "there are no events yet")
	require.Empty(t, warnings(0, "17"))
}
