package outlogtest

import (
	"log/slog"
	"sync"
	"testing"
)

// testLogWriter writes a node's log to the test's output. It discards writes after the test has
// ended, because a handler may outlive its test, and package testing would then panic.
type output struct {
	t     testing.TB
	mu    sync.Mutex
	ended bool
}

func (o *output) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(o, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.ended {
		return len(p), nil
	}
	return o.t.Output().Write(p)
}

func (o *output) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.ended = true
}
