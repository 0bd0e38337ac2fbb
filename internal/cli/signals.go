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

const (
	// sameRequest is the time within which two stop signals for an application count as one. Programs such as
	// timeout signal their child, and then its whole group.
	sameRequest = 100 * time.Millisecond
	// impatience is the time within which a second SIGINT kills an application. A later one may be meant for a debugger.
	impatience = 5 * time.Second
)

// signalsKey is the key of the context's value with the signals for an application.
type signalsKey struct{}

// signalsIn returns the signals that untilSignal has caught for an application.
func signalsIn(ctx context.Context) <-chan os.Signal {
	signals, _ := ctx.Value(signalsKey{}).(chan os.Signal)
	return signals
}

// untilSignal returns a context that ends with the first stop signal. Without an application, the second
// one exits at once: its sender does not want to wait.
func untilSignal(hasChild bool) (context.Context, func()) {
	caught, passed := make(chan os.Signal, 8), make(chan os.Signal, 8)
	ctx, cancel := context.WithCancel(context.WithValue(context.Background(), signalsKey{}, passed))
	living, end := context.WithCancel(context.Background())
	// A log reader that ends must not end the service. SIGPIPE is caught rather than ignored,
	// because commands would inherit an ignored signal.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	go command.ReapOrphans(living)
	signal.Notify(caught, os.Interrupt, syscall.SIGTERM)
	if hasChild {
		signal.Notify(caught, child.Passed...)
	}
	stopWithWrapper(living, func() {
		cancel()
		offer(passed, syscall.SIGTERM)
	})
	go func() {
		var stops stopRequests
		for {
			select {
			case <-living.Done():
				return
			case s := <-caught:
				pass, kill := stops.judge(s, time.Now())
				if kill || (!hasChild && ctx.Err() != nil) {
					os.Exit(exitFailed)
				}
				if child.IsStop(s) {
					cancel()
				}
				if pass {
					offer(passed, s)
				}
			}
		}
	}()
	return ctx, func() {
		signal.Stop(caught)
		end()
		cancel()
	}
}

// offer drops a signal if many are waiting, as the system does.
func offer(signals chan<- os.Signal, s os.Signal) {
	select {
	case signals <- s:
	default:
	}
}

// stopRequests has the times of the last stop signal and of the last SIGINT.
type stopRequests struct{ last, interrupt time.Time }

// judge says whether a signal is passed on to the application, or kills it together with outlog.
func (r *stopRequests) judge(s os.Signal, now time.Time) (pass, kill bool) {
	if !child.IsStop(s) {
		return true, false
	}
	if now.Sub(r.last) < sameRequest {
		return false, false
	}
	r.last = now
	if s == os.Interrupt {
		kill = now.Sub(r.interrupt) <= impatience
		r.interrupt = now
	}
	return true, kill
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
			for os.Getppid() == wrapper && retry.Sleep(ctx, 250*time.Millisecond) {
			}
		} else if p, err := os.FindProcess(wrapper); err == nil { // there the parent's id never changes, but any process can be awaited
			_, _ = p.Wait()
		}
	}()
}
