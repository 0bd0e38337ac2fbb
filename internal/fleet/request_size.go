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
	loweredLimit int // It is 0 if the limit has never been lowered.
	loweredAt    time.Time

	// batchBytes limits the uncompressed events in the next request, which has at least one event.
	batchBytes int
}

// limit returns how many bytes a request may have on the wire. After a lost request has lowered the
// limit, it doubles every five minutes until it is back at the maximum.
func (s *requestSizer) limit() int {
	if s.loweredLimit == 0 {
		return maxRequestBytes
	}
	doublings := min(time.Since(s.loweredAt)/limitDoublingInterval, maxLimitDoublings)
	return min(s.loweredLimit<<doublings, maxRequestBytes)
}

// recordLostRequest lowers the limit to half the size of a request that did not arrive, but never
// below minRequestBytes. It ignores a request of at most that size.
func (s *requestSizer) recordLostRequest(bytes int) {
	if bytes > minRequestBytes {
		s.loweredLimit = max(min(bytes/2, s.limit()), minRequestBytes)
		s.loweredAt = time.Now()
	}
}

// recordBatchResult implements slow start. After a failure the next request has one event, and
// batches grow again with each success. That wastes little traffic while headquarters is busy or
// its disk is full.
func (s *requestSizer) recordBatchResult(succeeded bool) {
	if !succeeded {
		s.batchBytes = 0
		return
	}

	maxBatchBytes := s.limit() * 4 / 3 // Most events compress.
	s.batchBytes = min(batchGrowthFactor*max(s.batchBytes, 1), maxBatchBytes)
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

// sendInPieces uploads the payload of the request's only event in pieces, and then sends the
// request without the payload. Headquarters keeps the pieces in memory, so an upload resumes
// after a broken connection.
func (u *Upstream) sendInPieces(ctx context.Context, req Request, eventPosition int64) (Response, error) {
	payload := req.Events[0].Payload
	if sum := sha256.Sum256(payload); !bytes.Equal(sum[:], u.upload.Sum) {
		u.upload = Upload{Sum: sum[:], Size: len(payload)}
	}

	madeProgress := false
	for u.upload.Offset < len(payload) {
		maxPieceBytes := u.sizer.limit() * 7 / 8 // The rest is for the request's other fields.
		piece := payload[u.upload.Offset:]
		piece = piece[:min(len(piece), maxPieceBytes)]

		// Each request reports the node's backlog, which must still include this event. So a piece
		// is sent with the position before the event as its cursor.
		pieceReq := Request{Verb: VerbUploadPiece, Seq: req.Seq, Upload: u.upload, Events: []Event{{Payload: piece}}}
		resp, err := u.roundTrip(ctx, pieceReq, eventPosition-1)
		resp.Stored = 0 // A stored piece is not a stored event.

		// Retry here while the upload advances. Otherwise the relay would count a failure against
		// an event that is getting through.
		timedOut := errors.Is(err, broker.ErrNoResponse) && ctx.Err() == nil
		if timedOut && madeProgress {
			madeProgress = false
			continue
		}
		if err != nil {
			return resp, err
		}
		if resp.Error != "" {
			return resp, nil
		}
		if resp.ReceivedBytes == u.upload.Offset {
			return Response{}, errors.New("headquarters did not keep a piece of a large event")
		}

		u.upload.Offset = resp.ReceivedBytes
		madeProgress = true
	}

	req.Verb = VerbImportUpload
	req.Upload = u.upload
	req.Events[0].Payload = nil

	// If this request fails, the upload starts over. The response to its first piece then says how
	// much of the payload headquarters still has.
	u.upload = Upload{}
	return u.roundTrip(ctx, req, eventPosition)
}
