package run

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/admin"
	"outlog/internal/dev/testkit"
	"outlog/internal/engine/delivery"
	"outlog/internal/health"
	"outlog/internal/health/rules"
	"outlog/internal/run/check"
)

// TestPatternsCountLikeExactTypes wherever waiting events are counted, listed or kept.
func TestPatternsCountLikeExactTypes(t *testing.T) {
	t.Parallel()
	for _, types := range testkit.Sample([]string{`[OrderPlaced, "Order[1]"]`, `"Order*"`, `["*Placed", "Order[*"]`, `[OrderPlaced, "O*]", "Invoic?"]`}) {
		t.Run(types, func(t *testing.T) {
			t.Parallel()
			a, ctx := newApp(t), testkit.Limited(t)
			config := "deliver:\n  jobs: { pull: true, types: " + types + " }\n"
			for i, eventType := range []string{"OrderPlaced", "Invoice", "Order[1]", "OrderPlaced", "Invoice"} {
				a.emit(fmt.Sprint(i), eventType, `{}`)
			}
			require.EqualValues(t, 3, once(t, a.config(config)).Targets[0].Waiting, "run --once")

			report, err := check.Config(ctx, a.config(config+"  new: { pull: true, types: "+types+" }\n").Config)
			require.NoError(t, err)
			require.EqualValues(t, 3, report.Targets[1].Missed, "check")

			s := launch(t, a.config(config))
			db := s.node.Store()
			status, err := admin.ReadStatus(ctx, db)
			require.NoError(t, err)
			require.EqualValues(t, 3, status.Consumers[0].Waiting, "status")
			require.Positive(t, status.Consumers[0].LagSeconds)

			facts := health.ConsumerFacts{Consumer: status.Consumers[0], Live: new(s.liveStatus("jobs"))}
			later := time.Now().Add(2 * rules.StallTimeout)
			require.NoError(t, facts.ReadPending(ctx, db.Reader(), later))
			require.NotZero(t, facts.Pending.UntriedSince, "health")
			require.EqualValues(t, 3, facts.Pending.Unread, "health")

			s.awaitPageText("target/jobs?state=waiting", "waiting <b>3</b>")
			waiting, err := delivery.Page{Consumer: "jobs", State: delivery.Waiting, Limit: 10}.List(ctx, db)
			require.NoError(t, err)
			require.Len(t, waiting, 3, "the console's list")
			require.EqualValues(t, 5, a.rows(), "the rows wait for the first event")
		})
	}
}
