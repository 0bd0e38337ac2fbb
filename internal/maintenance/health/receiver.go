package health

import (
	"fmt"
	"time"

	"outlog/internal/base/human"
)

const adviceSlowReceiver = "if the receiver or the link is only slow, " +
	"lower the target's `concurrency` or raise its `timeout` (in Go, Concurrency and Timeout or HandlerTimeout)"

// hasTimeouts reports whether timeouts still hold events back.
func (c *ConsumerFacts) hasTimeouts() bool {
	return c.Receiver.LoweredConcurrency > 0 || (c.Receiver.TimedOut && c.Failing > 0)
}

// withTimeoutAdvice adds the settings that help against timeouts to a reason's advice.
func (c *ConsumerFacts) withTimeoutAdvice(reason Reason) Reason {
	if c.hasTimeouts() && c.Receiver.TimedOut { // A later failure may have another cause.
		reason.Advice = adviceSlowReceiver + "; otherwise " + reason.Advice
	}
	return reason
}

// receiverNotes reports a lowered concurrency, and events that a broker had no subscriber for.
func (c *ConsumerFacts) receiverNotes(now time.Time) (notes []Reason) {
	stage, name := ConsumerComponent(c.Name), human.Printable(c.Name)

	if slots := c.Receiver.LoweredConcurrency; slots > 0 {
		detail := fmt.Sprintf("%s has lowered its concurrency to %d, because requests timed out", name, slots)
		advice := "it rises again while the responses are quick; " + adviceSlowReceiver
		notes = append(notes, ConcurrencyLowered.Reason(stage, detail, advice))
	}

	if events := c.Receiver.NoSubscriber; events.Count > 0 {
		detail := fmt.Sprintf("%s has published %s with no matching subscribers, last at %s",
			name, human.Count(events.Count, "event", "events"), formatTime(events.LastSentAt, now))
		notes = append(notes, SubscriberMissing.Reason(stage, detail, events.Advice(c.Name)))
	}
	return notes
}
