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
	// A request may take ten times as long as the last one took, and twice as long after each
	// that got no response, within these bounds.
	leastPatience, mostPatience = 3 * time.Second, 20 * time.Second
	// slowestLink is the rate, in bytes a second, for which a request gets extra time.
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
	patience, begun := l.wait(0), time.Now()
	within := patience + time.Duration(len(question))*time.Second/slowestLink
	limited, cancel := context.WithTimeoutCause(ctx, within, fmt.Errorf("%w within %v", ErrNoResponse, within.Round(time.Second)))
	defer cancel()
	response, err := l.send(limited, c, subject, question)
	if err != nil {
		c.end(err)
	}
	select {
	case m := <-response:
		l.refusal.Store(nil)
		if isNoResponders(m) {
			return nil, outage(l.where(), errors.New("headquarters does not listen there"))
		}
		l.wait(10 * time.Since(begun))
		return m.Data, nil
	case <-c.over.Done():
		if err = context.Cause(c.over); !errors.Is(err, nats.ErrPermissionViolation) && !errors.Is(err, ErrNoResponse) {
			err = fmt.Errorf("%w, because the connection ended: %w", ErrNoResponse, err)
		}
	case <-limited.Done():
		err = context.Cause(limited)
		if ctx.Err() != nil {
			break
		}
		l.wait(2 * patience)
		if !c.alive(ctx, min(within, pongTimeout)) {
			c.end(err)
		}
	}
	return nil, outage(l.where(), err)
}

// send publishes a request, and returns the channel for its response.
func (l *Line) send(ctx context.Context, c *lineConn, subject string, request []byte) (<-chan *nats.Msg, error) {
	// A write to a dead connection blocks until the connection is closed.
	defer context.AfterFunc(ctx, func() { c.end(context.Cause(ctx)) })()
	reply, response, err := c.inbox.expect(c.conn, l.reportSecondResponse)
	if err != nil {
		return nil, err
	}
	return response, c.conn.PublishRequest(subject, reply, request)
}

// wait sets how long the next request may take, unless d is 0, and returns it.
func (l *Line) wait(d time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d > 0 {
		l.patience = d
	}
	l.patience = min(max(l.patience, leastPatience), mostPatience)
	return l.patience
}

// OnSecondResponse makes the line call f when a request of Ask gets more than one response. f
// must return at once.
func (l *Line) OnSecondResponse(f func(first, second []byte)) { l.twice.Store(&f) }

func (l *Line) reportSecondResponse(first, second []byte) {
	if f := l.twice.Load(); f != nil {
		(*f)(first, second)
	}
}

func isNoResponders(m *nats.Msg) bool { return len(m.Data) == 0 && m.Header.Get("Status") == "503" }

// inbox receives the responses on one connection. The client library's own inbox would drop
// the second response to a request.
type inbox struct {
	mu     sync.Mutex
	prefix string // of the reply subjects, "" before the first request
	count  uint64
	recent [32]exchange // by number, modulo the length
}

type exchange struct {
	number   uint64
	response chan *nats.Msg // capacity 1
	first    *nats.Msg
}

// expect returns the reply subject for a new request, and the channel for its response.
func (in *inbox) expect(conn *nats.Conn, second func(first, second []byte)) (string, <-chan *nats.Msg, error) {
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

// receive hands a response to its request. If the request already has one, it returns that.
func (in *inbox) receive(token string, m *nats.Msg) (first *nats.Msg) {
	number, _ := strconv.ParseUint(token, 10, 64)
	in.mu.Lock()
	defer in.mu.Unlock()
	e := &in.recent[number%uint64(len(in.recent))]
	if number == 0 || e.number != number {
		return nil
	}
	if first = e.first; first == nil {
		e.first = m
		e.response <- m
	}
	return first
}
