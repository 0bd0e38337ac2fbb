package notify

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/service/settings"
)

// MonitorKey is the configuration key of the heartbeat monitor.
const MonitorKey = "heartbeat"

// pingTimeout limits the request of one heartbeat.
const pingTimeout = 10 * time.Second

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

// Monitor is the receiver of heartbeats. It raises an alarm of its own when they stop.
type Monitor struct {
	spec deliver.Spec
}

// NewMonitor returns the monitor of the setting heartbeat, or nil if that is not set.
func NewMonitor(config *settings.Config) *Monitor {
	hook, ok := config.Heartbeat.(*webhook.Webhook)
	if !ok {
		return nil
	}

	return &Monitor{spec: deliver.Spec{
		Name:         MonitorKey,
		To:           webhook.Ping{Webhook: hook},
		Timeout:      pingTimeout,
		KnownSecrets: append(config.Secrets(), hook.URL),
	}}
}

// Ping sends one heartbeat. Only the first line of its error may be logged, because the remaining
// lines quote the monitor's response.
func (m *Monitor) Ping(ctx context.Context) error {
	e := kind.Event{ID: ulid.Make().String(), Type: "outlog.heartbeat"}
	result, err := deliver.SendOnce(ctx, m.spec, noDataDir, e)
	if err != nil {
		return err
	}

	if result.Code == http.StatusOK {
		// Healthchecks refuses some requests with status 200. Any other body yields nil.
		return errorsByBody[strings.TrimSpace(result.Response)]
	}
	return result.Err()
}
