package broker

import (
	"github.com/nats-io/nats-server/v2/server/ats"

	"outlog/internal/base/platform"
)

// startServerClock starts the NATS server's clock outside the current testing/synctest bubble, and
// returns a function that releases the clock. Without a bubble it does nothing.
//
// The clock is one goroutine for the whole process. If the first server started it inside a bubble,
// the bubble's time would never advance.
func startServerClock() func() {
	if !platform.InBubble() {
		return func() {}
	}
	platform.OutsideBubble(ats.Register)
	return ats.Unregister
}
