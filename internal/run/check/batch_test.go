package check

import (
	"iter"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/internal/deliver"
	"outlog/internal/deliver/document"
	"outlog/internal/deliver/webhook"
	"outlog/internal/engine/dispatch"
	"outlog/outbox"
)

func TestBatchBodyDryRun(t *testing.T) {
	e := document.NewEvent(&outbox.Record{Type: "OrderPlaced", ContentType: "application/json", Payload: []byte(`{"sku":"A"}`)}, true)
	recent := func(func(string) bool) iter.Seq[document.Event] {
		return slices.Values([]document.Event{e})
	}
	try := func(batchBody string, samples ...eventSample) string {
		return dryRunBatchBody(deliver.Spec{To: &webhook.Webhook{}, BatchBody: batchBody, Schedule: dispatch.Schedule{Batch: 10}}, samples)
	}
	require.Contains(t, try(".[] | tojson"), "fails for two events")
	require.Contains(t, try(".payload", recent), "fails for a recent event")
	require.Empty(t, try("map(.payload.sku | ascii_downcase)", recent))
	require.Empty(t, try("map(.payload.sku | ascii_downcase)"), "a test event has no sku")
}
