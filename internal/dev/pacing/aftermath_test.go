package pacing

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/engine/dispatch"
)

// TestHopelessEventsAfterAnOutage: an outage with 503 looks like a limit. Events that still get that
// status afterwards must not slow down the later ones.
func TestHopelessEventsAfterAnOutage(t *testing.T) {
	for _, outage := range []time.Duration{5 * time.Second, time.Minute} {
		for _, hopeless := range []int64{1, 3} {
			t.Run(fmt.Sprint(outage, " ", hopeless), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r, to := newRig(t), &ledger{answer: always(status(503, 0))}
					r.add(aggregates(30))
					defer r.run(to.settings())()
					pass(outage)
					to.set(func(e dispatch.Event) dispatch.Result {
						if e.Position <= hopeless {
							return status(503, 0)
						}
						return dispatch.Result{Verdict: dispatch.Delivered}
					})
					pass(2 * time.Minute)
					r.add([]string{"v", "w", "x", "y", "z"})
					pass(5 * time.Second)
					require.Len(t, to.accepted, 35-int(hopeless))
				})
			})
		}
	}
}
