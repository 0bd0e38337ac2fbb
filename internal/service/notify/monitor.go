package notify

import (
	"context"
	"errors"
	"strings"
	"time"

	"outlog/internal/deliver/webhook"
)

// MonitorKey is the setting of the monitor.
const MonitorKey = "heartbeat"

// pingWithin bounds one heartbeat.
const pingWithin = 10 * time.Second

// Monitor is the receiver of heartbeats. It raises an alarm of its own when they stop.
type Monitor struct {
	URL string
}

// Check returns an error if Ping would refuse the monitor without connecting.
func (m *Monitor) Check() error {
	err := webhook.CheckPing(MonitorKey, m.URL)
	if err == nil {
		return nil
	}
	text, _, _ := strings.Cut(withoutAllow(err).Error(), ", and write headers")
	return errors.New(strings.TrimPrefix(text, MonitorKey+": "))
}

// Ping sends one heartbeat. Only the first line of its error may be logged.
func (m *Monitor) Ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pingWithin)
	defer cancel()
	return withoutAllow(webhook.Ping(ctx, MonitorKey, m.URL))
}
