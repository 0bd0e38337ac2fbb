package consumer

import "outlog/internal/base/private"

func init() {
	private.ReceiverState = func(c any) any { return c.(*Consumer).stats.Receiver() }
}
