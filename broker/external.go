package broker

import (
	"context"
	"fmt"
)

// useExternal uses the external server: it connects, and returns why that ended; nil
// when ctx did. The client library reconnects by itself, to any server of the
// cluster; follow is begun again to learn that it has.
func (b *Broker) useExternal(ctx context.Context) error {
	err := b.connect(ctx)
	if err == nil {
		b.setUp()
		err = b.watch(ctx, b.connected)
	}
	if err != nil {
		return fmt.Errorf("NATS server %s: %w", b.Server(), err)
	}
	return nil
}

// connected returns an error when a connection is lost.
func (b *Broker) connected(context.Context) error {
	b.strikes.Store(0) // an external server cannot be restarted from here
	b.linking.Lock()
	defer b.linking.Unlock()
	for _, l := range b.links {
		if !l.conn.IsConnected() {
			return fmt.Errorf("a connection was lost: %w", ErrDown)
		}
	}
	return nil
}
