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

	// portHandOverTimeout is how long the previous outlog may keep its port after it has released the
	// data directory.
	portHandOverTime = time.Second
)

// openPort listens on the configured address, and returns an error if it cannot. If the child
// cannot use that address, openPort also opens a spare socket for the child. Both sockets stay open
// across restarts of the service.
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

// address returns the address at which programs on this machine reach this process.
func (a *Application) address() string {
	if a.port.Addr() == nil {
		return anyFreePort // No server can have port 0, so the child cannot reach a wrong one.
	}
	return web.LocalAddress(a.port.Addr())
}

// listen implements service.HTTP.Listen. It fails if an explicitly configured address is in use. If
// another program uses the default address, it falls back to a free port.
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
