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

// ErrStreamFull reports a full stream. The relay treats it as an outage, and not as a poison event.
var ErrStreamFull = errors.New("the stream has no space left")
