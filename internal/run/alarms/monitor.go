package alarms

import (
	"context"
	"net/http"

	"github.com/oklog/ulid/v2"

	"outlog/internal/deliver"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/webhook"
	"outlog/internal/health/notify"
	"outlog/internal/run/settings"
)

// NewMonitor returns the monitor of the setting heartbeat, or nil if that is not set.
func NewMonitor(config *settings.Config) *notify.Monitor {
	hook, ok := config.Heartbeat.(*webhook.Webhook)
	if !ok {
		return nil
	}

	spec := deliver.Spec{
		Name:         notify.MonitorKey,
		To:           webhook.Ping{Webhook: hook},
		Timeout:      notify.PingTimeout,
		KnownSecrets: append(config.Secrets(), hook.URL),
	}
	return &notify.Monitor{Ping: func(ctx context.Context) error { return ping(ctx, spec) }}
}

func ping(ctx context.Context, spec deliver.Spec) error {
	e := kind.Event{ID: ulid.Make().String(), Type: "outlog.heartbeat"}
	result, err := deliver.SendOnce(ctx, spec, noDataDir, e)
	if err != nil {
		return err
	}

	if result.Code == http.StatusOK {
		return notify.RefusalIn(result.Response)
	}
	return result.Err()
}
