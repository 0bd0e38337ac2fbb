package outlogtest

import (
	"log/slog"
	"sync"
	"testing"
)

// testLogWriter writes a node's log to the test's output. It discards writes after the test has
// ended, because a handler may outlive its test, and package testing would then panic.
type testLogWriter struct {
	t        testing.TB
	mu       sync.Mutex
	isClosed bool
}

func (w *testLogWriter) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (w *testLogWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isClosed {
		return len(p), nil
	}
	return w.t.Output().Write(p)
}

func (w *testLogWriter) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.isClosed = true
}
