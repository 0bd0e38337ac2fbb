package serviceclient

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/internal/base/platform"
	"outlog/node"
)

// OwnOrAsk calls ask if a service runs on a log's database. Otherwise it calls own, which takes the
// lock itself. If a service starts in between and gets the lock first, it calls ask after all.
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

// brokerStart is how long the broker of AsOwner may take to start.
const brokerStart = 30 * time.Second

// AsOwner calls fn with a node of this process that owns the directory for a
// moment, where no running node can be asked. Only its broker runs: relay and
// consumers stay where they are. The directory must have a database.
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
