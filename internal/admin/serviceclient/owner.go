package serviceclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/platform"
	"outlog/node"
)

// RunLocalOrRemote calls remote if a service owns the log's database. Otherwise it calls local,
// which must take the lock itself. If a service starts in between and gets the lock first, it
// falls back to remote.
func OwnOrAsk(database string, own func() error, ask func(platform.Owner) error) error {
	owner, err := Owner(database)
	if err != nil {
		return err
	}
	if owner != nil {
		return ask(*owner)
	}

	err = own()
	if taken, ok := errors.AsType[*platform.OwnedError](err); ok {
		return ask(taken.Owner)
	}
	return err
}

const brokerStart = 30 * time.Second

// WithTemporaryNode opens a node in this process, calls fn, and closes the node. Commands use it
// if no service is running. Only the broker is started, so the relay and the consumers do not
// advance. The directory must have a database.
func AsOwner(ctx context.Context, o node.Options, fn func(*node.Node) error) (err error) {
	n, err := node.Open(ctx, o)
	if err != nil {
		return err
	}

	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() { ended <- n.Broker().Run(running) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ended, n.Close())
	}()

	starting, cancel := context.WithTimeout(ctx, brokerStart)
	defer cancel()
	if err := n.Broker().WaitUp(starting); err != nil {
		return fmt.Errorf("start the broker: %w", err)
	}
	return fn(n)
}
