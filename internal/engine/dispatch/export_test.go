package dispatch

import (
	"fmt"
	"testing"
	"time"

	"outlog/internal/base/retry"
	"outlog/store"
)

// WithoutJitter makes each back-off last its whole time during a test.
func WithoutJitter(t *testing.T) {
	backoff = func(low, top time.Duration, n int) time.Duration { return min(low<<min(n-1, 20), top) }
	t.Cleanup(func() { backoff = retry.Backoff })
}

// FlowStateOf describes the pace of the only dispatcher of a database. Call it in Settings.Observe, or while all goroutines wait.
func FlowStateOf(db *store.DB) (text string) {
	for _, d := range membersOf(db) {
		p := &d.w.pace
		text = "flowing"
		if p.IsTripped() {
			text = "probing"
		}
		if !p.probes.hold.IsZero() {
			text = fmt.Sprintf("held until %.2fs", p.probes.hold.Sub(d.began).Seconds())
		}
		if p.limit.isProven() {
			text += fmt.Sprintf(", limit %d", p.limit.code)
		}
		if p.limit.spaces() {
			text += fmt.Sprintf(", gap %.3fs", p.limit.gap.Seconds())
		}
		if d.w.batch != d.w.Batch {
			text += fmt.Sprint(", batch ", d.w.batch)
		}
	}
	return text
}
