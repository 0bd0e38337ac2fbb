package service

import (
	"log/slog"
	"net"
	"os"
)

// States for a service manager; see sd_notify(3).
const (
	stateReady     = "READY=1"
	stateReloading = "RELOADING=1"
	stateStopping  = "STOPPING=1"
)

// notifyManager reports a state to the service manager, if one has asked for it. There is no
// watchdog: a heartbeat would only show that the process runs, and a restart fixes neither a
// full disk nor a receiver that is down.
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
