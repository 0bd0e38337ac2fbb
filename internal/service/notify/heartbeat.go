package notify

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

// A heartbeat follows the first health check after beatEvery, so one is sent each minute.
const beatEvery = 58 * time.Second

// Run sends a heartbeat once a minute until ctx ends. It is driven by the node's health checks, so it
// stops when they hang, and it leaves out the minutes that the rules forbid.
func (m *Monitor) Run(ctx context.Context, n *node.Node) {
	var result atomic.Pointer[error] // of the last heartbeat
	health.Register(n.Watch(), func(_ context.Context, r *health.Report) error {
		if err := result.Load(); err == nil {
			r.Untried(MonitorKey)
		} else {
			r.Add(pingReasons(*err)...)
		}
		return nil
	})
	var last time.Time
	for check, ok := n.Watch().Next(ctx); ok; check, ok = n.Watch().Next(ctx) {
		if check.At.Sub(last) >= beatEvery && health.Beats(check) {
			last = check.At
			result.Store(new(m.Ping(ctx)))
		}
	}
}

// pingReasons reports the result of the last heartbeat.
func pingReasons(err error) []node.Reason {
	if err == nil {
		return nil
	}
	kind, advice := health.HeartbeatLost, "check the URL and this machine's connection; outlog tries again each minute"
	if errors.Is(err, ErrUnknownCheck) { // the monitor will never miss a heartbeat, so outlog must tell
		kind, advice = health.HeartbeatUnwatched, "copy the URL from the monitor again and restart; until then, nothing notices if outlog stops"
	}
	return []node.Reason{kind.Of(MonitorKey, "the last request failed: "+human.Printable(retry.FirstLine(err.Error())), advice)}
}
