package notify

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/health"
	"outlog/node"
)

// minHeartbeatInterval is just under a minute. A heartbeat is sent at the first health check after
// this interval, which makes one heartbeat a minute.
const minHeartbeatInterval = 58 * time.Second

// Run sends a heartbeat once a minute until ctx ends. The node's health checks drive it, so the
// heartbeats stop if those checks hang. They also stop while the node's health is critical or its
// notifications fail, so that the monitor raises an alarm.
func (m *Monitor) Run(ctx context.Context, n *node.Engine) {
	var lastResult atomic.Pointer[error]
	health.Register(n.Watch(), func(_ context.Context, r *health.Report) error {
		reportHeartbeat(r, lastResult.Load())
		return nil
	})

	var lastSentAt time.Time
	for {
		check, ok := n.Watch().Next(ctx)
		if !ok {
			return
		}
		if check.At.Sub(lastSentAt) >= minHeartbeatInterval && health.AllowsHeartbeat(check) && !health.IsOfPausedCopy(check.Reasons) {
			lastSentAt = check.At
			lastResult.Store(new(m.Ping(ctx)))
		}
	}
}

// reportHeartbeat adds the result of the last heartbeat to a health report. result is nil before
// the first heartbeat, and points to a nil error after a success.
func reportHeartbeat(report *health.Report, result *error) {
	if result == nil {
		report.MarkUnchecked(MonitorKey)
		return
	}
	if *result == nil {
		return
	}

	detail := "the last request failed: " + human.Printable(retry.FirstLine((*result).Error()))
	if errors.Is(*result, ErrUnknownCheck) {
		// The monitor would never notice a missing heartbeat, so outlog has to warn.
		report.Add(health.HeartbeatUnwatched.Reason(MonitorKey, detail,
			"copy the URL from the monitor again and restart; until then, nothing notices if outlog stops"))
		return
	}

	// After any other failure, it remains unknown whether the monitor knows the URL.
	report.MarkUnchecked(MonitorKey)
	report.Add(health.HeartbeatLost.Reason(MonitorKey, detail,
		"check the URL and this machine's connection; outlog tries again each minute"))
}
