package run

import (
	"net"
	"time"

	"outlog/internal/base/web"
)

// The application's OUTLOG_URL always names a socket of this process, because a port that is taken may
// belong to another project.

const (
	anyFreePort = "127.0.0.1:0"

	// portHandOverTime is how long a predecessor may keep its port after it has released the data directory.
	portHandOverTime = time.Second
)

// openPort listens on the configured address, and returns an error if it cannot. If that socket does not
// serve the application, openPort also opens a spare one. Both stay open from one start to the next.
func (a *Application) openPort() error {
	err := a.port.Listen(a.config.Access.Addr)

	if a.childAddress == "" && err != nil {
		a.port.ListenOnSpare(anyFreePort)
	}
	if a.childAddress != "" && a.childAddress != a.address() { // http may have been edited.
		a.port.ListenOnSpare(a.childAddress)
	}
	return err
}

// address returns where programs on this machine reach this process.
func (a *Application) address() string {
	if a.port.Addr() == nil {
		return anyFreePort // No server can have port 0.
	}
	return web.LocalAddress(a.port.Addr())
}

// listener is service.HTTP.Listen. It fails if an explicit address is taken, but not if another
// program has the default.
func (a *Application) listener(string, string) (net.Listener, error) {
	err := a.openPort()
	deadline := time.Now().Add(portHandOverTime)
	for err != nil && a.afterHandOver && time.Now().Before(deadline) {
		time.Sleep(waitPoll)
		err = a.openPort()
	}

	if err != nil {
		// Other programs know a predecessor's port, so it is worth waiting for.
		predecessorHasPort := waiterListensOn(a.config.Dir, a.config.Access.Addr)
		if a.config.Given("http") || predecessorHasPort || a.port.Addr() == nil {
			return nil, err
		}
		a.Log.Warn("the default port is taken, so outlog uses a free one", "http", a.address(),
			"advice", "set http if programs other than the application connect to outlog")
	}
	return a.port.Listener(), nil
}
