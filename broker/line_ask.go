package broker

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	// The timeout of a request adapts to the link, within these bounds.
	leastPatience = 3 * time.Second
	mostPatience  = 20 * time.Second

	// timeoutRoundTrips sets the next timeout as a multiple of the last response time.
	timeoutRoundTrips = 10

	// slowestLinkBytesPerSecond determines how much extra time a large upload gets.
	slowestLink = 4 << 10
)

// ErrTooLarge is returned by Ask for a request that exceeds the server's maximum payload.
//
// For package internal/fleet of this module.
var ErrTooLarge = errors.New("larger than the NATS server takes")

// ErrNoResponse is returned by Ask when a request was sent but got no response. The
// request may have been too large for a server on the way, so the caller may try a smaller
// one.
//
// For package internal/fleet of this module.
var ErrNoResponse = errors.New("no response")

// Ask sends a request and returns the first response.
//
// Errors: ErrTooLarge, or relay.ErrOutage with its cause, for example ErrNoResponse or the
// permission that is missing.
func (l *Line) Ask(ctx context.Context, subject string, question []byte) ([]byte, error) {
	if r := l.refusal.Load(); r != nil && time.Now().Before(r.until) {
		return nil, outage(l.where(), r.err)
	}

	c, err := l.connect(ctx)
	if err != nil {
		return nil, outage(l.where(), err)
	}
	if limit := c.conn.MaxPayload(); int64(len(question)) > limit {
		return nil, fmt.Errorf("%d bytes are %w, %d", len(question), ErrTooLarge, limit)
	}

	patience := l.currentTimeout()
	begun := time.Now()
	uploadTime := time.Duration(len(question)) * time.Second / slowestLink
	within := patience + uploadTime
	timeoutErr := fmt.Errorf("%w within %v", ErrNoResponse, within.Round(time.Second))
	limited, cancel := context.WithTimeoutCause(ctx, within, timeoutErr)
	defer cancel()

	response, err := l.send(limited, c, subject, question)
	if err != nil {
		c.end(err) // The select below returns the error.
	}

	select {
	case m := <-response:
		l.refusal.Store(nil)
		if isNoResponders(m) {
			return nil, outage(l.where(), errors.New("headquarters does not listen there"))
		}
		l.wait(timeoutRoundTrips * time.Since(begun))
		return m.Data, nil

	case <-c.over.Done():
		return nil, outage(l.where(), c.disconnectError())

	case <-limited.Done():
		cause := context.Cause(limited)
		if timedOut := ctx.Err() == nil; timedOut {
			// Give the next request more time, and a new connection if this one is dead.
			l.wait(2 * patience)
			if !c.alive(ctx, min(within, pongTimeout)) {
				c.end(cause)
			}
		}
		return nil, outage(l.where(), cause)
	}
}

// disconnectError returns the error for a request that was in flight when the session ended.
func (c *lineConn) disconnectError() error {
	cause := context.Cause(c.over)
	if errors.Is(cause, nats.ErrPermissionViolation) || errors.Is(cause, ErrNoResponse) {
		return cause
	}
	return fmt.Errorf("%w, because the connection ended: %w", ErrNoResponse, cause)
}

// send publishes a request, and returns the channel for its response.
func (l *Line) send(ctx context.Context, c *lineConn, subject string, request []byte) (<-chan *nats.Msg, error) {
	// A write to a dead connection blocks, and only closing the connection interrupts it.
	stopWatching := context.AfterFunc(ctx, func() { c.end(context.Cause(ctx)) })
	defer stopWatching()

	reply, response, err := c.inbox.expect(c.conn, l.reportSecondResponse)
	if err != nil {
		return nil, err
	}
	return response, c.conn.PublishRequest(subject, reply, request)
}

// currentTimeout returns how long the next request may take, not counting its upload.
func (l *Line) currentTimeout() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(l.patience, leastPatience), mostPatience)
}

// adjustTimeout sets the timeout of the next request. It ignores a timeout of zero.
func (l *Line) wait(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d > 0 {
		l.patience = d
	}
}

// OnSecondResponse makes the Line call f when a request of Ask gets more than one response. f
// must not block.
func (l *Line) OnSecondResponse(f func(first, second []byte)) { l.twice.Store(&f) }

func (l *Line) reportSecondResponse(first, second []byte) {
	if f := l.twice.Load(); f != nil {
		(*f)(first, second)
	}
}

// isNoResponders reports whether m is the server's notice that a subject has no subscriber.
func isNoResponders(m *nats.Msg) bool { return len(m.Data) == 0 && m.Header.Get("Status") == "503" }

// replyInbox matches a session's responses to its requests. The client library's own inbox would
// drop the second response to a request, which OnSecondResponse must report.
type inbox struct {
	mu     sync.Mutex
	prefix string // It is empty until the first request subscribes.
	count  uint64
	recent [32]exchange // This is a ring buffer, indexed by request id.
}

type exchange struct {
	number   uint64
	response chan *nats.Msg // It has a buffer for the first response.
	first    *nats.Msg
}

// register returns the reply subject for a new request, and the channel for its response. The
// first call subscribes to all reply subjects.
func (in *inbox) expect(
	conn *nats.Conn, second func(first, second []byte),
) (string, <-chan *nats.Msg, error) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.prefix == "" {
		prefix := conn.NewInbox() + "."
		_, err := conn.Subscribe(prefix+"*", func(m *nats.Msg) {
			if first := in.receive(strings.TrimPrefix(m.Subject, prefix), m); first != nil {
				second(first.Data, m.Data)
			}
		})
		if err != nil {
			return "", nil, err
		}
		in.prefix = prefix
	}

	in.count++
	e := exchange{number: in.count, response: make(chan *nats.Msg, 1)}
	in.recent[e.number%uint64(len(in.recent))] = e
	return in.prefix + strconv.FormatUint(e.number, 10), e.response, nil
}

// deliver passes a response to the request whose id is token, and returns nil. If that request
// already has a response, deliver returns the earlier response instead.
func (in *inbox) receive(token string, m *nats.Msg) (first *nats.Msg) {
	number, _ := strconv.ParseUint(token, 10, 64)

	in.mu.Lock()
	defer in.mu.Unlock()
	e := &in.recent[number%uint64(len(in.recent))]
	if number == 0 || e.number != number {
		return nil // The request is unknown, or too old.
	}
	if e.first != nil {
		return e.first
	}

	e.first = m
	e.response <- m
	return nil
}
