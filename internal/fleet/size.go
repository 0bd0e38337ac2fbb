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
	// largestRequest crosses a link of 64 kbit/s in 6 s, and passes a max_payload of 64 KB.
	largestRequest  = 48 << 10
	smallestRequest = 2 << 10
	// regrowAfter is how long the limit stays down after a failure before it doubles.
	regrowAfter = 5 * time.Minute
)

// size decides how large a site's requests are. A site cannot know the narrowest point on the
// way: a leaf server hides the max_payload of its hub, and a link may be slow or break after
// some kilobytes. So each request that gets lost halves the limit. The zero value is ready.
type size struct {
	lowered   int // the limit since loweredAt, 0: largestRequest
	loweredAt time.Time
	pace      int // bytes of events in the next request, unless its first event has more
}

// limit returns how many bytes a request may have on the wire.
func (s *size) limit() int {
	if s.lowered == 0 {
		return largestRequest
	}
	return min(s.lowered<<min(time.Since(s.loweredAt)/regrowAfter, 5), largestRequest)
}

// failed records that a request with this many bytes did not arrive.
func (s *size) failed(bytes int) {
	if bytes > smallestRequest {
		s.lowered, s.loweredAt = max(min(bytes/2, s.limit()), smallestRequest), time.Now()
	}
}

// paced records whether events were stored. After a failure the next request has one event, and
// the following ones more and more, so that a headquarters without room costs little traffic.
func (s *size) paced(ok bool) {
	s.pace = min(64*max(s.pace, 1), s.limit()*4/3)
	if !ok { // most events compress
		s.pace = 0
	}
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

// takeInPieces uploads the payload of q's only event, and then sends q without it. Headquarters
// keeps the pieces in memory, so an upload continues where a broken connection left it.
func (u *Upstream) takeInPieces(ctx context.Context, q Question, cursor int64) (Answer, error) {
	payload := q.Items[0].Payload
	if sum := sha256.Sum256(payload); !bytes.Equal(sum[:], u.upload.Sum) {
		u.upload = Upload{Sum: sum[:], Size: len(payload)}
	}
	for progress := false; u.upload.Offset < len(payload); {
		piece := payload[u.upload.Offset:]
		piece = piece[:min(len(piece), u.size.limit()*7/8)] // the rest is for the Question
		a, err := u.ask(ctx, Question{Do: Part, Seq: q.Seq, Upload: u.upload, Items: []Event{{Payload: piece}}}, cursor-1)
		switch {
		case progress && ctx.Err() == nil && errors.Is(err, broker.ErrNoResponse):
			progress = false // the relay would count a failure against an event that is getting through
		case err != nil || a.Error != "":
			a.Stored = 0
			return a, err
		case a.Have == u.upload.Offset:
			return Answer{}, errors.New("headquarters did not keep a piece of a large event")
		default:
			u.upload.Offset, progress = a.Have, true
		}
	}
	q.Do = TakeParts
	q.Upload = u.upload
	q.Items[0].Payload = nil
	u.upload = Upload{} // after a failure, the response to the first piece says how much is there
	return u.ask(ctx, q, cursor)
}
