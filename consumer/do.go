package consumer

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"outlog/internal/engine/dispatch"
)

// handlers is the sender that calls a consumer's Do handlers.
type handlers struct{ *effects }

// doCall is one call of a Do handler.
type doCall struct {
	response atomic.Pointer[Response] // what the handler has reported
	// For Following:
	nextFollower func() (Event[[]byte], bool)
	followers    []Event[[]byte]
}

// callKey is the key of the doCall in the context of its handler.
type callKey struct{}

// Send implements dispatch.Sender. The handler gets a goroutine of its own, which it may end.
func (h handlers) Send(ctx context.Context, events []dispatch.Event) dispatch.Result {
	c, whole := h.c, new(events[0].Record)
	events[0].Payload = nil // so that only the handler holds it
	it := &item{Record: &events[0].Record, route: c.routeOf(whole), attempts: events[0].Attempts}
	leave, ok := c.enterTrial(h.stop, it.EventID, events[0].Suspect)
	if !ok {
		return dispatch.Result{Verdict: dispatch.Unsent}
	}
	defer leave()
	call, began := &doCall{nextFollower: h.follower(ctx, it.route)}, time.Now()
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, callKey{}, call), c.opts.HandlerTimeout)
	defer cancel()
	defer time.AfterFunc(c.opts.HandlerTimeout, func() { c.warnLate(&busy{it.Record, began}) }).Stop()
	ended := make(chan *failure, 1)
	go c.invoke(ctx, nil, it, whole, func(f *failure) { ended <- f })
	r := resultOf(<-ended, call.response.Load())
	r.Duration = time.Since(began)
	return r
}

// resultOf returns the result of a call from its failure and what it has reported. Both may be nil.
func resultOf(f *failure, reported *Response) dispatch.Result {
	if reported == nil {
		reported = &Response{}
	}
	if f != nil {
		r := f.Result
		r.Code = reported.Status
		r.Group = strings.Clone(reported.Group)
		r.EventCount = 1
		return r
	}
	r := dispatch.Result{Verdict: dispatch.Delivered, Code: reported.Status, Response: reported.Text, EventCount: 1 + len(reported.Followers), SkippedAt: map[int]bool{0: reported.Skipped}}
	for i, follower := range reported.Followers {
		r.SkippedAt[i+1] = follower.Skipped
	}
	return r
}

// follower returns a function that adds the next event of its aggregate to the call of ctx.
func (h handlers) follower(ctx context.Context, route *Route) func() (Event[[]byte], bool) {
	var over bool
	return func() (Event[[]byte], bool) {
		if next, ok := dispatch.Extend(ctx); ok && !over && h.c.routeOf(&next.Record) == route {
			if e, err := decode[[]byte](&next.Record, 1); err == nil {
				return *e, true
			}
		}
		over = true
		return Event[[]byte]{}, false
	}
}
