package cli

import (
	"context"
	"log/slog"
	"net"
	"os"
)

// Notifications for a service manager; see sd_notify(3).
const (
	stateReady     = "READY=1"
	stateReloading = "RELOADING=1"
	stateStopping  = "STOPPING=1"
)

// notify tells the service manager a state, if one started this process and wants to know.
// There is no watchdog: a sign of life would only show that the process runs, and a restart
// fixes neither a full disk nor a receiver that is down.
func notify(log *slog.Logger, state string) {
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
		log.Warn("the service manager does not learn the state of this process", "state", state, "error", err)
	}
}

// announce says that the service is ready, on stdout and to the service manager, which
// also learns when ctx ends.
func announce(ctx context.Context, out output, log *slog.Logger, address, dir string) error {
	if err := writeJSON(out.Out, readyDocument{readyEvent, address, dir}); err != nil {
		return err
	}
	notify(log, stateReady)
	context.AfterFunc(ctx, func() { notify(log, stateStopping) })
	return nil
}
