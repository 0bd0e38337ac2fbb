package private

import (
	"context"
	"errors"
)

var (
	// SetExplicitLimits tells a *broker.Broker which of its limits the user has set. The others are
	// a node's defaults, which must not replace an administrator's settings.
	SetExplicitLimits func(broker any, maxAge, maxBytes bool)
	// AwaitStream waits until clients of a *node.Node can read its embedded stream, or ctx ends.
	AwaitStream func(ctx context.Context, node any)
)

// ErrStreamFull marks an outage of the broker for which the relay must not suspect an event.
var ErrStreamFull = errors.New("the stream has no space left")
