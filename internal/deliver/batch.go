package deliver

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"iter"
	"net/http"
	"slices"
	"sync"
	"time"

	"outlog/consumer"
	"outlog/internal/base/retry"
	"outlog/internal/deliver/kind"
)

// With Spec.Batch, a request is a JSON array of events. The consumer still makes one call per
// aggregate at a time. A request takes the events of the calls that are waiting, and fills the
// space that is left with the events that follow them in their aggregates.

const (
	// MaxBatch is the highest value of Spec.Batch.
	MaxBatch = 1000
	// batchBytes bounds a request, unless it has only one event.
	batchBytes = 1 << 20
	// refusedInARow is after how many refused single events the rest of a split batch is
	// returned. The receiver probably refuses everything, which the consumer deals with.
	refusedInARow = 3
)

// batcher gathers the calls of one client into requests.
type batcher struct {
	client *client
	slots  chan struct{} // one value for each request in flight

	mu      sync.Mutex
	waiting []*line
	bytes   int // of the first events of the waiting lines
}

// line is one call: an event, and later events of its aggregate that are sent with it.
type line struct {
	first kind.Event
	// following yields the next events of the aggregate.
	following func(limit int) iter.Seq[consumer.Event[[]byte]]
	done      chan struct{} // closed when result is final
	result    kind.Result   // of first
	stopped   bool          // one of its events was not delivered, so no later one may be sent
}

// part is one event of a request.
type part struct {
	line     *line
	id       string
	body     []byte             // nil if when has rejected it
	follower *consumer.Follower // nil for the first event of the line
}

// room returns how many more calls the batcher accepts.
func (b *batcher) room() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.bytes >= cap(b.slots)*batchBytes {
		return 0
	}
	return kind.MaxConcurrency
}

// send delivers an event to which when and body were applied. ctx is that of a consumer's call.
// A call that gets a slot makes the request for all the lines in it.
func (b *batcher) send(ctx context.Context, e kind.Event) kind.Result {
	l := &line{first: e, done: make(chan struct{}), result: kind.Result{Verdict: kind.Returned, Status: "its batch was not sent"},
		following: func(limit int) iter.Seq[consumer.Event[[]byte]] { return consumer.Following(ctx, limit) }}
	b.mu.Lock()
	b.waiting, b.bytes = append(b.waiting, l), b.bytes+len(e.Body)
	b.mu.Unlock()
	select {
	case <-l.done:
	case <-ctx.Done():
		if b.take(l, 1) != nil {
			close(l.done)
		}
	case b.slots <- struct{}{}:
		retry.Pause(ctx, together)
		lines := b.take(l, b.client.spec.Batch)
		b.deliver(ctx, b.fill(lines), new(int), false)
		for _, l := range lines {
			close(l.done)
		}
		<-b.slots
	}
	<-l.done
	return l.result
}

// together is how long a request waits for the calls that the consumer has started with its own.
const together = time.Millisecond

// take removes own and as many other lines from the queue as fit into a request. It returns nil if
// another request has taken own.
func (b *batcher) take(own *line, most int) []*line {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !slices.Contains(b.waiting, own) {
		return nil
	}
	lines, size := []*line{own}, len(own.first.Body)
	b.waiting = slices.DeleteFunc(b.waiting, func(l *line) bool {
		if l == own || own.first.Alone || l.first.Alone || len(lines) == most || size+len(l.first.Body) > batchBytes {
			return l == own
		}
		lines, size = append(lines, l), size+len(l.first.Body)
		return true
	})
	b.bytes -= size
	return lines
}

// fill returns the events of a request, those of each aggregate in order.
func (b *batcher) fill(lines []*line) (parts []part) {
	events, size := len(lines), 0
	for _, l := range lines {
		size += len(l.first.Body)
	}
	for _, l := range lines {
		parts = append(parts, part{line: l, id: l.first.ID, body: element(l.first)})
		if l.first.Alone || size >= batchBytes {
			continue
		}
		for next := range l.following(b.client.spec.Batch - events) {
			e, err := NewEvent(next)
			if err != nil {
				break
			}
			e, instead := b.client.shape.apply(e)
			if instead != nil && instead.Verdict != kind.Skipped || size+len(e.Body) > batchBytes {
				break
			}
			p := part{line: l, id: next.ID, follower: &consumer.Follower{ID: next.ID, Position: next.Position, CreatedAt: next.CreatedAt, Skipped: instead != nil}}
			if instead == nil {
				p.body, events, size = element(e), events+1, size+len(e.Body)
			}
			parts = append(parts, p)
		}
	}
	return parts
}

// deliver sends parts, and splits them while the receiver refuses them. refused counts the single
// events that were refused in a row. split says that parts is half of a refused request.
func (b *batcher) deliver(ctx context.Context, parts []part, refused *int, split bool) {
	parts = slices.DeleteFunc(slices.Clone(parts), func(p part) bool { return p.line.stopped })
	if len(parts) == 0 || *refused >= refusedInARow {
		return
	}
	r := kind.Result{Verdict: kind.Delivered}
	request, events := batchOf(parts)
	if events > 0 {
		r = b.client.attempt(ctx, request)
	}
	if events > 1 && !split && r.Code == http.StatusInternalServerError { // only a repeated 500 suggests a bad event
		r = b.client.attempt(ctx, request)
	}
	suspect := slices.Contains([]int{http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnprocessableEntity, http.StatusInternalServerError}, r.Code)
	switch {
	case suspect && events > 1:
		b.deliver(ctx, parts[:len(parts)/2], refused, true)
		b.deliver(ctx, parts[len(parts)/2:], refused, true)
		return
	case suspect:
		*refused++
	case r.Verdict != kind.Delivered: // not the fault of an event, so the other halves would fail too
		*refused = refusedInARow
	case events > 0:
		*refused = 0
	}
	for _, p := range parts {
		p.line.stopped = r.Verdict != kind.Delivered
		if p.follower == nil {
			p.line.result = r
		} else if !p.line.stopped {
			p.line.result.Followers = append(p.line.result.Followers, *p.follower)
		}
	}
}

// batchOf returns the request for parts, and how many events it has. Its id depends only on theirs.
func batchOf(parts []part) (request kind.Event, events int) {
	ids, separator := sha256.New(), byte('[')
	for _, p := range parts {
		if p.body != nil {
			ids.Write([]byte(p.id))
			request.Body = append(append(request.Body, separator), p.body...)
			events, separator = events+1, ','
		}
	}
	request.ID, request.Body = "batch_"+hex.EncodeToString(ids.Sum(nil)[:16]), append(request.Body, ']')
	return request, events
}

// element returns an event as an element of a JSON array. Text that is not JSON becomes a string.
func element(e kind.Event) []byte {
	if e.IsText && !json.Valid(e.Body) {
		quoted, _ := json.Marshal(string(e.Body)) // a string always encodes
		return quoted
	}
	return e.Body
}
