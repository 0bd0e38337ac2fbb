package broker

import (
	"github.com/nats-io/nats-server/v2/server/ats"

	"outlog/internal/base/platform"
)

// startServerClock starts the server library's clock, one goroutine per process that
// ticks on a channel of its own, where a testing/synctest bubble needs it:
// outside. Started inside by the first server, it would keep the bubble's time
// from ever moving. Elsewhere it does nothing. The function it returns lets the
// clock go.
func startServerClock() func() {
	if !platform.InBubble() {
		return func() {}
	}
	platform.OutsideBubble(ats.Register)
	return ats.Unregister
}
