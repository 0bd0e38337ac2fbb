package run

import (
	"net"
	"time"

	"outlog/internal/base/web"
)

// The child's OUTLOG_URL always points to a socket of this process. If the configured port is in
// use, the child gets another port, because the server on that port may belong to another project.

const (
	anyFreePort = "127.0.0.1:0"

	// portHandOverTimeout is how long the previous outlog may keep its port after it has released
	// the data directory.
	portHandOverTimeout = time.Second
)

// openPort listens on the configured HTTP address, and returns an error if it cannot. It also makes
// sure that the child process can reach outlog: if the configured address is in use, or is not the
// one that the child was given, it opens a spare socket. Both sockets stay open across restarts of
// the service.
func (a *Application) openPort() error {
	err := a.port.Listen(a.config.Access.Addr)

	if a.childAddress == "" {
		// The child has not started yet, so any port will do.
		if err != nil {
			a.port.ListenOnSpare(anyFreePort)
		}
	} else if a.childAddress != a.address() {
		// The setting `http` may have been edited, but the child still uses the old address.
		a.port.ListenOnSpare(a.childAddress)
	}
	return err
}

// address returns the address at which programs on this machine reach this process.
func (a *Application) address() string {
	if a.port.Addr() == nil {
		return anyFreePort // No server can have port 0, so the child cannot reach a wrong one.
	}
	return web.LocalAddress(a.port.Addr())
}

// listen returns the listener for the service's HTTP server. It ignores its arguments, and uses the
// configured address. If that is in use, it fails, unless the address is only the default: then it
// falls back to a free port.
func (a *Application) listen(string, string) (net.Listener, error) {
	err := a.openPortWithRetry()
	if err == nil {
		return a.port.Listener(), nil
	}

	// If the previous outlog still has the port, other programs know that port. So it is better to
	// fail and try again than to move.
	predecessorHasPort := waiterListensOn(a.config.Dir, a.config.Access.Addr)
	canUseSpare := !a.config.IsSet("http") && !predecessorHasPort && a.port.Addr() != nil
	if !canUseSpare {
		return nil, err
	}

	a.Log.Warn("the default port is taken, so outlog uses a free one", "http", a.address(),
		"advice", "set http if programs other than the application connect to outlog")
	return a.port.Listener(), nil
}

// openPortWithRetry listens on the configured HTTP address. If this process has just taken over the
// log, it retries for a moment, because the previous outlog may not have closed the port yet.
func (a *Application) openPortWithRetry() error {
	err := a.openPort()
	deadline := time.Now().Add(portHandOverTimeout)
	for err != nil {
		mayRetry := a.afterHandOver && time.Now().Before(deadline)
		if !mayRetry {
			return err
		}
		time.Sleep(waitPollInterval)
		err = a.openPort()
	}
	return nil
}
