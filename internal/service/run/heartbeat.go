package run

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"outlog/internal/base/human"
	"outlog/internal/base/retry"
	"outlog/internal/service/notify"
	"outlog/internal/upkeep/health"
	"outlog/node"
)

const (
	// A heartbeat follows the first health check after beatEvery, so one is sent each minute.
	beatEvery = 58 * time.Second
)

// sendHeartbeats requests a URL once a minute until ctx ends. It is driven by the node's health checks, so it
// stops when they hang, and it leaves out the minutes in which the node is critical.
func sendHeartbeats(ctx context.Context, n *node.Node, monitor *notify.Monitor) {
	var failed atomic.Pointer[string]
	n.AddReasons(func(context.Context) []node.Reason {
		why := failed.Load()
		if why == nil {
			return nil
		}
		return []node.Reason{{Component: notify.MonitorKey, Symptom: health.Unheard, Severity: health.Warning,
			Detail: "the last request failed: " + human.Printable(*why), Advice: "check the URL and this machine's connection; outlog tries again each minute"}}
	})
	var last time.Time
	for check, ok := n.Watch().Next(ctx); ok; check, ok = n.Watch().Next(ctx) {
		if check.At.Sub(last) < beatEvery || isCritical(check) {
			continue
		}
		last = check.At
		err := monitor.Ping(ctx)
		if failed.Store(nil); err != nil {
			failed.Store(new(retry.FirstLine(err.Error())))
		}
	}
}

// isCritical reports whether a check has found a critical reason, or could not rule one out yet
// after a start. Otherwise a process that restarts all the time would keep beating.
func isCritical(check health.Check) bool {
	return health.LevelOf(check.Reasons) == health.Critical ||
		slices.ContainsFunc(check.Incidents, func(i health.Incident) bool { return i.Level == health.Critical && i.Restored && !i.Acknowledged })
}
