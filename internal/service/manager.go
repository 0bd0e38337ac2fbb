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

// notifyManager reports a state to the service manager, if one has asked for it.
func notifyManager(log *slog.Logger, state string) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return
	}
	conn, err := net.Dial("unixgram", socket)
	if err == nil {
		defer conn.Close()
		_, err = conn.Write([]byte(state))
	}
	if err != nil {
		log.Warn("could not report the state to the service manager", "state", state, "error", err)
	}
}

// feedWatchdog reports to the service manager that the process makes progress, for as long as hung
// returns "" and ctx lasts. It returns at once unless the manager has a watchdog for this process.
func feedWatchdog(ctx context.Context, log *slog.Logger, hung func(time.Time) string) {
	micros, _ := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64)
	pid := os.Getenv("WATCHDOG_PID")
	forOtherProcess := pid != "" && pid != strconv.Itoa(os.Getpid())
	if micros <= 0 || forOtherProcess {
		return
	}
	for retry.Sleep(ctx, time.Duration(micros)*time.Microsecond/4) {
		if why := hung(time.Now()); why != "" {
			log.Error("outlog makes no progress, so the service manager will restart it", "reason", why)
		} else {
			notifyManager(log, stateAlive)
		}
	}
}

// KeepAlive tells the service manager that the process is up although it runs no node, until ctx ends.
func KeepAlive(ctx context.Context, log *slog.Logger) {
	notifyManager(log, stateReady)
	feedWatchdog(ctx, log, func(time.Time) string { return "" })
}
