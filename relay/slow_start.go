package relay

import "time"

const (
	minWindowBytes = 32 << 10 // This takes 4 s at 64 kbit/s.

	// targetWindowTime is well below the 30 s after which health calls the relay stalled.
	targetWindowTime = 8 * time.Second

	usualHeaderBytes = 512
)

// slowStart sizes the windows for an external server, so that the cursor moves every few
// seconds even on a slow link. Like TCP's slow start, it begins small after each pause or
// failure, and grows while windows are acknowledged quickly. Its zero value is ready to use.
type slowStart struct {
	limitBytes int
	sentBytes  int
}

// trim cuts the next publish (a window) down to the current limit in bytes. fresh has the log's
// next events, and due has the parked events whose time has come. Each list may use at least half
// of the limit, so that neither starves the other.
func (s *slowStart) trim(fresh, due []outgoingEvent) (keptFresh, keptDue []outgoingEvent) {
	limit := max(s.limitBytes, minWindowBytes)
	_, reservedForDue := leadingEvents(due, limit/2)

	keptFresh, freshBytes := leadingEvents(fresh, limit-reservedForDue)
	keptDue, dueBytes := leadingEvents(due, limit-freshBytes)
	s.sentBytes = freshBytes + dueBytes
	return keptFresh, keptDue
}

// leadingEvents returns the events that fit into maxBytes, and their size. It takes them from the
// front, and includes the first event even if that is too large.
func leadingEvents(events []outgoingEvent, maxBytes int) (leading []outgoingEvent, bytes int) {
	for i := range events {
		size := usualHeaderBytes + len(events[i].RawHeaders) + len(events[i].Payload)
		if i > 0 && bytes+size > maxBytes {
			return events[:i], bytes
		}
		bytes += size
	}
	return events, bytes
}

// record sets the byte limit of the next publish, so that it takes about targetWindowTime at the
// speed of the last publish. After an error, the limit is 0, which makes trim start over at
// minWindowBytes.
func (s *slowStart) record(elapsed time.Duration, err error) {
	const maxGrowth = 4

	if err != nil {
		s.limitBytes = 0
		return
	}
	growth := min(maxGrowth, targetWindowTime.Seconds()/elapsed.Seconds())
	s.limitBytes = int(growth * float64(s.sentBytes))
}
