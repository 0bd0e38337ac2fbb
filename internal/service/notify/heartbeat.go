package notify

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/maintenance/health"
	"outlog/node"
)

// A heartbeat follows the first health check after beatEvery, so one is sent each minute.
const beatEvery = 58 * time.Second

// Run sends a heartbeat once a minute until ctx ends. It is driven by the node's health checks, so it
// stops when they hang, and it leaves out the minutes that the rules forbid.
func (m *Monitor) Run(ctx context.Context, n *node.Node) {
	var result atomic.Pointer[error] // of the last heartbeat
	health.Register(n.Watch(), func(_ context.Context, r *health.Report) error {
		report(r, result.Load())
		return nil
	})
	var last time.Time
	for check, ok := n.Watch().Next(ctx); ok; check, ok = n.Watch().Next(ctx) {
		if check.At.Sub(last) >= beatEvery && health.AllowsHeartbeat(check) {
			last = check.At
			result.Store(new(m.Ping(ctx)))
		}
	}
}

// report adds the result of the last heartbeat, which is nil before the first. Only an answer shows
// whether the monitor knows the URL.
func report(r *health.Report, result *error) {
	if result == nil {
		r.MarkUnchecked(MonitorKey)
		return
	}
	if *result == nil {
		return
	}
	detail := "the last request failed: " + human.Printable(retry.FirstLine((*result).Error()))
	if errors.Is(*result, ErrUnknownCheck) { // the monitor will never miss a heartbeat, so outlog must tell
		r.Add(health.HeartbeatUnwatched.Reason(MonitorKey, detail, "copy the URL from the monitor again and restart; until then, nothing notices if outlog stops"))
		return
	}
	r.MarkUnchecked(MonitorKey)
	r.Add(health.HeartbeatLost.Reason(MonitorKey, detail, "check the URL and this machine's connection; outlog tries again each minute"))
}
