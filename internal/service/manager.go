package service

import (
	"context"
	"log/slog"
	"net"
	"os"
	"strconv"
	"time"

	"outlog/internal/base/retry"
)

// States for a service manager; see sd_notify(3).
const (
	stateReady     = "READY=1"
	stateReloading = "RELOADING=1"
	stateStopping  = "STOPPING=1"
	stateAlive     = "WATCHDOG=1"
)

// notifyManager reports a state to a service manager such as systemd, if one has set NOTIFY_SOCKET.
func notifyManager(log *slog.Logger, state string) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return
	}
	if err := sendDatagram(socket, state); err != nil {
		log.Warn("could not report the state to the service manager", "state", state, "error", err)
	}
}

func sendDatagram(socket, text string) error {
	conn, err := net.Dial("unixgram", socket)
	if err != nil {
		return err
	}
	defer conn.Close()

	_, err = conn.Write([]byte(text))
	return err
}

// feedWatchdog pings the service manager's watchdog until ctx ends. It skips the ping while
// hungReason returns a reason, so that the manager restarts a hung process. It returns at once if
// this process has no watchdog.
func feedWatchdog(ctx context.Context, log *slog.Logger, hungReason func(time.Time) string) {
	timeoutMicros, _ := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	pid := os.Getenv("WATCHDOG_PID")
	forOtherProcess := pid != "" && pid != strconv.Itoa(os.Getpid())
	if timeoutMicros <= 0 || forOtherProcess {
		return
	}

	const pingsPerTimeout = 4
	interval := time.Duration(timeoutMicros) * time.Microsecond / pingsPerTimeout
	for retry.Sleep(ctx, interval) {
		if reason := hungReason(time.Now()); reason != "" {
			log.Error("outlog makes no progress, so the service manager will restart it", "reason", reason)
		} else {
			notifyManager(log, stateAlive)
		}
	}
}

// KeepAlive reports the process as ready and feeds the watchdog until ctx ends. Use it while the
// process must stay up without a running node.
func KeepAlive(ctx context.Context, log *slog.Logger) {
	notifyManager(log, stateReady)
	feedWatchdog(ctx, log, func(time.Time) string { return "" })
}
