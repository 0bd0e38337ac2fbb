package fleet

import (
	"time"

	"outlog/relay"
)

const (
	// A request of maxRequestBytes takes 6 s at 64 kbit/s, and fits a NATS max_payload of 64 KB.
	maxRequestBytes = 48 << 10
	minRequestBytes = 2 << 10

	// limitDoublingInterval is the time after which a lowered limit doubles again.
	limitDoublingInterval = 5 * time.Minute
	// maxLimitDoublings is enough to get from minRequestBytes back to maxRequestBytes.
	maxLimitDoublings = 5

	// batchGrowthFactor is how much the batch size grows with each successful request.
	batchGrowthFactor = 64
)

// requestSizer adapts the size of a site's requests to the link. A site cannot know the real
// limit: a leaf server hides the max_payload of its hub, and a link may be slow or break after
// a few kilobytes. So each lost request halves the limit. The zero value is ready to use.
type requestSizer struct {
	loweredLimit int // 0 if the limit has never been lowered
	loweredAt    time.Time

	// batchBytes limits the uncompressed events in the next request, which has at least one event.
	batchBytes int
}

// limit returns the maximum size of an encoded request in bytes. A limit that recordLostRequest has
// lowered doubles every five minutes, up to maxRequestBytes.
func (s *requestSizer) limit() int {
	if s.loweredLimit == 0 {
		return maxRequestBytes
	}
	doublings := min(time.Since(s.loweredAt)/limitDoublingInterval, maxLimitDoublings)
	return min(s.loweredLimit<<doublings, maxRequestBytes)
}

// recordLostRequest lowers the size limit to half the size of a request that was lost.
func (s *requestSizer) recordLostRequest(bytes int) {
	if bytes <= minRequestBytes {
		return // Even the lowest limit would allow this request.
	}

	lowered := min(bytes/2, s.limit()) // Never raise the limit.
	s.loweredLimit = max(lowered, minRequestBytes)
	s.loweredAt = time.Now()
}

// recordBatchResult sizes the next batch, like TCP's slow start. After a failure the next request
// has one event, which wastes little traffic while headquarters is busy or its disk is full.
func (s *requestSizer) recordBatchResult(succeeded bool) {
	if !succeeded {
		s.batchBytes = 0 // A batch always has at least one event.
		return
	}

	// Allow a third more than the request limit, because batchBytes counts bytes before compression.
	maxBatchBytes := s.limit() * 4 / 3
	grownBytes := max(s.batchBytes, 1) * batchGrowthFactor
	s.batchBytes = min(grownBytes, maxBatchBytes)
}

// batchLen returns how many of the leading messages to try in one request, at least one.
func (s *requestSizer) batchLen(msgs []relay.Message) int {
	bytes := 0
	for i := range msgs {
		bytes += len(msgs[i].Record.Payload) + len(msgs[i].Record.RawHeaders)
		if i > 0 && bytes > s.batchBytes {
			return i
		}
	}
	return len(msgs)
}
