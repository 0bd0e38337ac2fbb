package run

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/internal/health"
	"outlog/internal/run/check"
	"outlog/node"
)

// emitOrders commits 30 events of three orders, of which 10 are paid, and 5 of another type.
func (a *app) emitOrders() {
	a.exec(`WITH RECURSIVE n (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 34)
		INSERT INTO outbox (aggregate_type, aggregate_id, type, payload)
		SELECT 'order', i / 12, iif(i < 30, 'OrderPlaced', 'Invoice'), json_object('status', iif(i % 3 = 0, 'paid', 'draft'), 'total', '12.50') FROM n`)
}

func TestAssignmentIsAWarning(t *testing.T) {
	c := newApp(t).config("notify_when: .well |= not\ndeliver:\n  crm:\n    pull: true\n    when: .payload.status = \"hunter2\"\n  fine: { pull: true, when: .a == 1 }\n")
	require.Len(t, c.Warnings, 2)
	require.Contains(t, c.Warnings[0], "deliver.crm.when: = is an assignment")
	require.NotContains(t, c.Warnings[0], "hunter2")
	require.Contains(t, c.Warnings[1], "notify_when: |= is an assignment")
}

func TestConstantIsAWarning(t *testing.T) {
	a := newApp(t)
	for when, want := range map[string]string{
		`".payload.status == hunter2"`:         "it is a constant",
		`(1)`:                                  "it is a constant",
		`.payload.status == "a" or "hunter2"`:  "an operand of or is a constant",
		`select(.position == 1 and (2)) | .id`: "an operand of and is a constant",
		`"a" == .type or 1 < .position`:        "",
		`"a" | length > 0`:                     "",
		`(.payload.status // "a") and true`:    "",
		`false`:                                "",
	} {
		c := a.config(fmt.Sprintf("deliver:\n  crm: { pull: true, when: %q }\n", when))
		if want == "" {
			require.Empty(t, c.Warnings, when)
			continue
		}
		require.Len(t, c.Warnings, 1, when)
		require.Contains(t, c.Warnings[0], "deliver.crm.when: "+want)
		require.NotContains(t, c.Warnings[0], "hunter2")
	}
}

// TestCheckDryRunsWhen on the waiting rows before the first start, and on the log after it.
func TestCheckDryRunsWhen(t *testing.T) {
	t.Parallel()
	a := newApp(t)
	a.emitOrders()
	a.emit("9", "OrderPlaced", `{broken`)
	c := a.config(`deliver:
  a: { pull: true, types: "Order*", when: '.payload.status == "paid"' }
  b: { pull: true, when: '.payload.staus == "paid"' }
  c: { pull: true, when: '.headers.source_row and .headers.occurred_at and .schema_version == 1 and .aggregate_version == 2' }
  d: { pull: true }
`)
	check := func() {
		t.Helper()
		r, err := check.Config(t.Context(), c.Config)
		require.NoError(t, err)
		require.True(t, r.OK)
		for i, want := range [][]int64{{10, 30}, {0, 35}, {3, 35}} {
			require.Equal(t, want, []int64{r.Targets[i].When.Passed, r.Targets[i].When.Tried}, r.Targets[i].Name)
		}
		require.Nil(t, r.Targets[3].When)
		require.Len(t, r.Warnings, 1)
		require.Contains(t, r.Warnings[0], "deliver.b.when: it reads .payload.staus, which no recent event has")
	}
	check()
	once(t, c)
	a.exec(`DELETE FROM outbox`)
	check()
}

func TestOnceCountsSkippedEventsAndWarns(t *testing.T) {
	t.Parallel()
	a, logged := newApp(t), &testkit.Lines{}
	a.emitOrders()
	c := a.config(fmt.Sprintf(`deliver:
  a: { webhook: %[1]q, types: "Order*", when: '.payload.status == "paid"' }
  b: { webhook: %[1]q, types: "Order*", when: '.payload.status == "paid"', batch: 20 }
  c: { webhook: %[1]q, when: .payload.total > 500 }
`, newBatchReceiver(t)))
	r, err := Open(t.Context(), c, Options{Once: true, Logger: slog.New(slog.NewTextHandler(logged, nil))})
	require.NoError(t, err)
	s, err := r.Once(t.Context())
	require.NoError(t, err)
	require.NoError(t, r.Close())
	require.Equal(t, []TargetSummary{{Name: "a", Delivered: 10, Skipped: 20}, {Name: "b", Delivered: 10, Skipped: 20}, {Name: "c", Skipped: 35}}, s.Targets)
	require.Contains(t, logged.String(), "deliver.c.when: it passes none of the recent events")
	require.NotContains(t, logged.String(), "12.50")
}

// TestServiceCountsSkippedEventsAndWarns until a reload corrects the expression.
func TestServiceCountsSkippedEventsAndWarns(t *testing.T) {
	t.Parallel()
	a, ctx, hook := newApp(t), testkit.Limited(t), newBatchReceiver(t)
	a.emitOrders()
	config := func(status string) *Config {
		return a.config(fmt.Sprintf(`deliver:
  crm: { webhook: %[1]q, types: "Order*", when: '.payload.status == "paid"' }
  typo: { webhook: %[1]q, when: '.payload.status == %[2]q' }
`, hook, status))
	}
	s := launch(t, config("Paid"))
	body := func(resp *http.Response, err error) string {
		require.NoError(t, err)
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return string(text)
	}
	s.awaitPageText("target/crm", "10 delivered, 20 skipped by <code>when</code>")
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		metrics := body(http.Get(s.url() + "/metrics"))
		for _, line := range []string{`applied_total{consumer="crm"} 10`, `skipped_total{consumer="crm"} 20`, `apply_seconds_count{consumer="crm"} 10`,
			`applied_total{consumer="typo"} 0`, `skipped_total{consumer="typo"} 35`} {
			require.Contains(t, metrics, "outlog_consumer_"+line+"\n")
		}
	}, testkit.Limit, 10*time.Millisecond)

	replay, err := admin.Replay{Consumer: "crm", Since: time.Now().Add(-time.Hour)}.Preview(ctx, s.node.Store())
	require.NoError(t, err)
	require.Equal(t, []int{30, 20}, []int{replay.Len(), replay.Skipped})
	require.Contains(t, body(http.PostForm(s.url()+"/status/act", url.Values{"do": {"replay"}, "consumer": {"crm"}, "since": {"1h"}})), "10 were delivered and 20 were skipped")

	suspect := func() []node.Reason {
		require.NoError(t, s.scanFilters(ctx, s.currentConfig()))
		return slices.DeleteFunc(healthtest.Reasons(t, s.node), func(r node.Reason) bool { return r.Symptom != health.SymptomSuspiciousSetting })
	}
	reasons := suspect()
	require.Len(t, reasons, 1)
	require.Contains(t, reasons[0].Detail, "deliver.typo.when: it passes none of the recent events")
	require.Equal(t, health.OK, reasons[0].Level())
	require.NoError(t, s.reloadTo(config("paid")))
	require.Empty(t, suspect())
}
