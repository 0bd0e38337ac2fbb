package notify

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/health"
	"outlog/internal/health/rules"
)

// TestUnknownCheckEndsWithASuccess, and not with another failure.
func TestUnknownCheckEndsWithASuccess(t *testing.T) {
	var w health.Watch
	var result error
	health.Register(&w, func(_ context.Context, r *health.Report) error {
		reportHeartbeat(r, &result)
		return nil
	})
	now := time.Now()
	w.Begin(now, nil)
	changesAfter := func(err error) (n int) {
		result = err
		for range 10 {
			now = now.Add(rules.CheckInterval)
			f := health.Facts{Now: now}
			others := health.Gather(t.Context(), &w, &f)
			n += len(w.Update(f, others))
		}
		return n
	}
	down := errors.New("connection refused")
	require.Equal(t, []int{0, 1, 0, 1}, []int{changesAfter(down), changesAfter(ErrUnknownCheck), changesAfter(down), changesAfter(nil)})
}
