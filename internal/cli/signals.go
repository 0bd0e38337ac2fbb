package cli

import (
	"context"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"outlog/internal/base/retry"
	"outlog/internal/deliver/command"
	"outlog/internal/service/child"
)

// sameRequest is the time within which two signals count as one, if the second would kill an application.
// Programs such as timeout signal their child, and then its whole group.
const sameRequest = 100 * time.Millisecond

// untilSignal returns a context that ends with the first SIGINT or SIGTERM.
// The second one exits at once: its sender does not want to wait.
func untilSignal(hasChild bool) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 2)
	// A log reader that ends must not end the service. SIGPIPE is caught rather than ignored,
	// because commands would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	go command.ReapOrphans(ctx)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	stopWithWrapper(ctx, func() { cancel(nil) })
	done := make(chan struct{})
	go func() {
		var first time.Time
		for {
			select {
			case <-done:
				return
			case s := <-signals:
				if hasChild && time.Since(first) < sameRequest {
					continue
				}
				if ctx.Err() != nil {
					os.Exit(exitFailed)
				}
				first = time.Now()
				if s == os.Interrupt {
					cancel(child.ErrInterrupt)
				} else {
					cancel(nil)
				}
			}
		}
	}()
	return ctx, func() {
		signal.Stop(signals)
		close(done)
		cancel(nil)
	}
}

// wrapperVariable holds the process id of the npm package's script, which is outlog's parent.
const wrapperVariable = "OUTLOG_WRAPPER_PID"

// stopWithWrapper calls stop once that script is gone, because it cannot pass on a SIGKILL.
func stopWithWrapper(ctx context.Context, stop func()) {
	wrapper, err := strconv.Atoi(os.Getenv(wrapperVariable))
	if err != nil {
		return
	}
	_ = os.Unsetenv(wrapperVariable) // a command that outlog starts has another parent
	go func() {
		defer stop()
		if runtime.GOOS != "windows" {
			for os.Getppid() == wrapper && retry.Pause(ctx, 250*time.Millisecond) {
			}
		} else if p, err := os.FindProcess(wrapper); err == nil { // there the parent's id never changes, but any process can be awaited
			_, _ = p.Wait()
		}
	}()
}
