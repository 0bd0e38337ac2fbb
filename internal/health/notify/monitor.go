package notify

import (
	"context"
	"errors"
	"strings"
	"time"
)

// MonitorKey is the configuration key of the heartbeat monitor.
const MonitorKey = "heartbeat"

// PingTimeout limits the request of one heartbeat.
const PingTimeout = 10 * time.Second

// Errors of Monitor.Ping, for errors.Is.
var (
	// ErrUnknownCheck says that nothing watches for the heartbeats.
	ErrUnknownCheck = errors.New(`answered "OK (not found)", so the monitor has no check with this URL`)
	// ErrRateLimited says that the monitor has ignored this heartbeat.
	ErrRateLimited = errors.New(`answered "OK (rate limited)", so the monitor has ignored the request`)
)

// errorsByBody lists the response bodies with which Healthchecks refuses a request despite the
// status 200; see https://healthchecks.io/docs/http_api/. Uptime Kuma uses error statuses instead.
var errorsByBody = map[string]error{
	"OK (not found)":    ErrUnknownCheck,
	"OK (rate limited)": ErrRateLimited,
}

// RefusalIn returns the refusal that a monitor's response with status 200 contains, or nil.
func RefusalIn(body string) error { return errorsByBody[strings.TrimSpace(body)] }

// Monitor is the receiver of heartbeats. It raises an alarm of its own when they stop.
type Monitor struct {
	// Ping sends one heartbeat. Only the first line of its error may be logged, because the remaining
	// lines quote the monitor's response.
	Ping func(ctx context.Context) error
}
