package cli

import (
	"context"
	"os"
	"os/signal"
	"syscall"

	"outlog/internal/deliver"
)

// untilSignal returns a context that ends with the first SIGINT or SIGTERM.
// The second one exits at once: its sender does not want to wait.
func untilSignal() (context.Context, func()) {
	ctx, cancel := context.WithCancel(context.Background())
	signals := make(chan os.Signal, 2)
	// A log reader that ends must not end the service. SIGPIPE is caught rather than ignored,
	// because commands would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	go deliver.ReapOrphans(ctx)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	done := make(chan struct{})
	go func() {
		for range 2 {
			select {
			case <-done:
				return
			case <-signals:
				if ctx.Err() != nil {
					os.Exit(exitFailed)
				}
				cancel()
			}
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(done)
		cancel()
	}
}
