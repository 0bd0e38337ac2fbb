package console

import (
	"context"
	"errors"
	"fmt"
	"time"

	"outlog/node"
)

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
