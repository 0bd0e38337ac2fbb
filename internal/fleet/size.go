package fleet

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"time"

	"outlog/broker"
	"outlog/relay"
)

const (
	// A request of maxRequestBytes takes 6 s at 64 kbit/s, and fits a NATS max_payload of 64 KB.
	largestRequest  = 48 << 10
	smallestRequest = 2 << 10

	// limitDoublingInterval is the time after which a lowered limit doubles again.
	regrowAfter = 5 * time.Minute
	// maxLimitDoublings is enough to get from minRequestBytes back to maxRequestBytes.
	maxLimitDoublings = 5

	// batchGrowthFactor is how much the batch size grows with each successful request.
	batchGrowthFactor = 64
)

// requestSizer adapts the size of a site's requests to the link. A site cannot know the real
// limit: a leaf server hides the max_payload of its hub, and a link may be slow or break after
// a few kilobytes. So each lost request halves the limit. The zero value is ready to use.
type size struct {
	lowered   int // It is 0 if the limit has never been lowered.
	loweredAt time.Time

	// batchBytes limits the uncompressed events in the next request, which has at least one event.
	pace int
}

// limit returns how many bytes a request may have on the wire.
func (s *size) limit() int {
	if s.lowered == 0 {
		return largestRequest
	}
	doublings := min(time.Since(s.loweredAt)/regrowAfter, maxLimitDoublings)
	return min(s.lowered<<doublings, largestRequest)
}

// recordLostRequest lowers the limit to half the size of a request that did not arrive.
func (s *size) failed(bytes int) {
	if bytes > smallestRequest {
		s.lowered = max(min(bytes/2, s.limit()), smallestRequest)
		s.loweredAt = time.Now()
	}
}

// recordBatchResult implements slow start. After a failure the next request has one event, and
// batches grow again with each success. That wastes little traffic while headquarters is busy.
func (s *size) paced(ok bool) {
	if !ok {
		s.pace = 0
		return
	}

	maxBatchBytes := s.limit() * 4 / 3 // Most events compress.
	s.pace = min(batchGrowthFactor*max(s.pace, 1), maxBatchBytes)
}

// batch returns how many of the leading messages to try in one request, at least one.
func (s *size) batch(msgs []relay.Message) int {
	bytes := 0
	for i := range msgs {
		bytes += len(msgs[i].Record.Payload) + len(msgs[i].Record.RawHeaders)
		if i > 0 && bytes > s.pace {
			return i
		}
	}
	return len(msgs)
}

// sendInPieces uploads the payload of the request's only event in pieces, and then sends the
// request without the payload. Headquarters keeps the pieces in memory, so an upload resumes
// after a broken connection.
func (u *Upstream) takeInPieces(ctx context.Context, q Question, cursor int64) (Answer, error) {
	payload := q.Items[0].Payload
	if sum := sha256.Sum256(payload); !bytes.Equal(sum[:], u.upload.Sum) {
		u.upload = Upload{Sum: sum[:], Size: len(payload)}
	}

	madeProgress := false
	for u.upload.Offset < len(payload) {
		maxPieceBytes := u.size.limit() * 7 / 8 // The rest is for the request's other fields.
		piece := payload[u.upload.Offset:]
		piece = piece[:min(len(piece), maxPieceBytes)]

		pieceReq := Question{Do: Part, Seq: q.Seq, Upload: u.upload, Items: []Event{{Payload: piece}}}
		a, err := u.ask(ctx, pieceReq, cursor-1)
		a.Stored = 0 // A stored piece is not a stored event.

		// Retry here while the upload advances. Otherwise the relay would count a failure against an
		// event that is getting through.
		timedOut := errors.Is(err, broker.ErrNoResponse) && ctx.Err() == nil
		if timedOut && madeProgress {
			madeProgress = false
			continue
		}
		if err != nil {
			return a, err
		}
		if a.Error != "" {
			return a, nil
		}
		if a.Have == u.upload.Offset {
			return Answer{}, errors.New("headquarters did not keep a piece of a large event")
		}

		u.upload.Offset = a.Have
		madeProgress = true
	}

	q.Do = TakeParts
	q.Upload = u.upload
	q.Items[0].Payload = nil

	// If this request fails, the upload starts over. The response to its first piece then says how
	// much of the payload headquarters still has.
	u.upload = Upload{}
	return u.ask(ctx, q, cursor)
}
