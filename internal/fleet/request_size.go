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

// limit returns the maximum size of an encoded request in bytes. A limit that recordLostRequest has
// lowered doubles every five minutes, up to maxRequestBytes.
func (s *requestSizer) limit() int {
	if s.loweredLimit == 0 {
		return maxRequestBytes
	}
	doublings := min(time.Since(s.loweredAt)/limitDoublingInterval, maxLimitDoublings)
	return min(s.loweredLimit<<doublings, maxRequestBytes)
}

// recordLostRequest lowers the limit to half the size of a lost request, unless the limit is
// already lower. The limit never falls below minRequestBytes, so the loss of a request of
// minRequestBytes or less changes nothing.
func (s *requestSizer) recordLostRequest(bytes int) {
	if bytes > minRequestBytes {
		s.loweredLimit = max(min(bytes/2, s.limit()), minRequestBytes)
		s.loweredAt = time.Now()
	}
}

// recordBatchResult sizes the next batch, like TCP's slow start. After a failure the next request
// has one event, which wastes little traffic while headquarters is busy or its disk is full.
//
// Each success multiplies batchBytes by batchGrowthFactor. batchBytes may exceed the request limit
// by a third, because it counts bytes before compression.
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

		// Retry one timeout after each stored piece. Returning the error would make the relay count
		// a failure against an event whose upload is still advancing.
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

		// Continue from what headquarters has. The offset moves back if it has lost earlier pieces.
		u.upload.Offset = resp.ReceivedBytes
		madeProgress = true
	}

	req.Verb = VerbImportUpload
	req.Upload = u.upload
	req.Events[0].Payload = nil

	// Reset the upload before the final request. If that request fails, the next attempt sends the
	// first piece again, and learns from the response how much headquarters still has.
	u.upload = Upload{}
	return u.roundTrip(ctx, req, eventPosition)
}
