package broker

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go"

	"outlog/internal/base/private"
)

// runExternal connects to the external server, and blocks until a connection is lost. It returns
// nil when ctx ends. The client library reconnects automatically to any server of the cluster,
// and Run calls runExternal again to find out whether it has succeeded.
func (b *Broker) runExternal(ctx context.Context) error {
	if err := b.connect(ctx); err != nil {
		return fmt.Errorf("NATS server %s: %w", b.Server(), err)
	}

	b.markUp()
	if err := b.monitor(ctx, b.checkConnections); err != nil {
		return fmt.Errorf("NATS server %s: %w", b.Server(), err)
	}
	return nil
}

// checkConnections is the health check for an external server. It fails if a connection is lost.
func (b *Broker) checkConnections(context.Context) error {
	b.stalls.Store(0) // Stalls lead to a restart, which is impossible for an external server.

	b.connMu.Lock()
	defer b.connMu.Unlock()
	for _, conn := range b.connections {
		if !conn.nc.IsConnected() {
			return fmt.Errorf("a connection was lost: %w", ErrDown)
		}
	}
	return nil
}

// externalOptions returns the options of the connections to an external server.
func (b *Broker) externalOptions() []nats.Option {
	settings := b.opts.NATS
	opts := settings.connectOptions()

	// A node's listener expects the token as a password. A server that expects a token ignores that.
	if private.Of(&b.opts).MayBeListener && settings.Token != "" && settings.Creds == "" {
		opts = append(opts, nats.UserInfo(clientUser, settings.Token))
	}
	return opts
}
