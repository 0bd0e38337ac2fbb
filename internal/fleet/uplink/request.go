package uplink

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"outlog/internal/engine/natsconn"

	"github.com/nats-io/nats.go"
)

const (
	// The timeout of a request adapts to the link, within these bounds.
	minRequestTimeout = 3 * time.Second
	maxRequestTimeout = 20 * time.Second

	// timeoutRoundTrips sets the next timeout as a multiple of the last response time.
	timeoutRoundTrips = 10
)

// ErrTooLarge is returned by Ask for a request that exceeds the server's maximum payload.
var ErrTooLarge = errors.New("larger than the NATS server takes")

// ErrNoResponse is returned by Ask when a request was sent but got no response. The
// request may have been too large for a server on the way, so the caller may try a smaller
// one.
var ErrNoResponse = errors.New("no response")

// Ask sends a request and returns the first response.
//
// Errors: ErrTooLarge, or relay.ErrOutage with its cause, for example ErrNoResponse or the
// permission that is missing.
func (l *Line) Ask(ctx context.Context, subject string, request []byte) ([]byte, error) {
	if r := l.lastRejection.Load(); r != nil && time.Now().Before(r.retryAt) {
		return nil, natsconn.OutageError(l.describeServers(), r.err)
	}

	sess, err := l.connect(ctx)
	if err != nil {
		return nil, natsconn.OutageError(l.describeServers(), err)
	}
	if limit := sess.Conn.MaxPayload(); int64(len(request)) > limit {
		return nil, fmt.Errorf("a request of %d bytes is %w; the limit is %d", len(request), ErrTooLarge, limit)
	}

	baseTimeout := l.currentTimeout()
	startedAt := time.Now()
	timeout := baseTimeout + natsconn.SlowestUpload(int64(len(request)))
	timeoutErr := fmt.Errorf("%w within %v", ErrNoResponse, timeout.Round(time.Second))
	requestCtx, cancel := context.WithTimeoutCause(ctx, timeout, timeoutErr)
	defer cancel()

	response, err := l.send(requestCtx, sess, subject, request)
	if err != nil {
		sess.Cancel(err) // The select below returns the error.
	}

	select {
	case m := <-response:
		l.lastRejection.Store(nil)
		if isNoResponders(m) {
			return nil, natsconn.OutageError(l.describeServers(), errors.New("headquarters does not listen there"))
		}
		l.adjustTimeout(timeoutRoundTrips * time.Since(startedAt))
		return m.Data, nil

	case <-sess.Ctx.Done():
		return nil, natsconn.OutageError(l.describeServers(), sess.disconnectError())

	case <-requestCtx.Done():
		cause := context.Cause(requestCtx)
		if timedOut := ctx.Err() == nil; timedOut {
			// Give the next request more time, and a new connection if this one is dead.
			l.adjustTimeout(2 * baseTimeout)
			if err := sess.Ping(ctx, min(timeout, pongTimeout)); err != nil {
				sess.Cancel(cause)
			}
		}
		return nil, natsconn.OutageError(l.describeServers(), cause)
	}
}

// disconnectError returns the error for a request that was in flight when the session ended.
func (s *lineSession) disconnectError() error {
	cause := context.Cause(s.Ctx)
	if errors.Is(cause, nats.ErrPermissionViolation) || errors.Is(cause, ErrNoResponse) {
		return cause
	}
	return fmt.Errorf("%w, because the connection ended: %w", ErrNoResponse, cause)
}

// send publishes a request, and returns the channel for its response.
func (l *Line) send(ctx context.Context, sess *lineSession, subject string, request []byte) (<-chan *nats.Msg, error) {
	// A write to a dead connection blocks, and only closing the connection interrupts it.
	stopWatching := context.AfterFunc(ctx, func() { sess.Cancel(context.Cause(ctx)) })
	defer stopWatching()

	reply, response, err := sess.inbox.register(sess.Conn, l.reportSecondResponse)
	if err != nil {
		return nil, err
	}
	return response, sess.Conn.PublishRequest(subject, reply, request)
}

// currentTimeout returns how long the next request may take, not counting its upload.
func (l *Line) currentTimeout() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(l.requestTimeout, minRequestTimeout), maxRequestTimeout)
}

// adjustTimeout sets the timeout of the next request. It ignores a timeout of zero.
func (l *Line) adjustTimeout(timeout time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if timeout > 0 {
		l.requestTimeout = timeout
	}
}

// OnSecondResponse makes the Line call f when a request of Ask gets more than one response. f
// must not block.
func (l *Line) OnSecondResponse(f func(first, second []byte)) { l.onSecondResponse.Store(&f) }

func (l *Line) reportSecondResponse(first, second []byte) {
	if f := l.onSecondResponse.Load(); f != nil {
		(*f)(first, second)
	}
}

// isNoResponders reports whether m is the server's notice that a subject has no subscriber.
func isNoResponders(m *nats.Msg) bool { return len(m.Data) == 0 && m.Header.Get("Status") == "503" }

// replyInbox matches a session's responses to its requests. The client library's own inbox would
// drop the second response to a request, which OnSecondResponse must report.
type replyInbox struct {
	mu            sync.Mutex
	subjectPrefix string // empty until the first request subscribes
	lastID        uint64
	requests      [32]sentRequest // This is a ring buffer, indexed by request id.
}

type sentRequest struct {
	id            uint64
	response      chan *nats.Msg // It has a buffer for the first response.
	firstResponse *nats.Msg
}

// register returns the reply subject for a new request, and the channel for its response. The
// first call subscribes to all reply subjects.
func (in *replyInbox) register(
	conn *nats.Conn, onSecondResponse func(first, second []byte),
) (string, <-chan *nats.Msg, error) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.subjectPrefix == "" {
		prefix := conn.NewInbox() + "."
		_, err := conn.Subscribe(prefix+"*", func(m *nats.Msg) {
			if first := in.deliver(strings.TrimPrefix(m.Subject, prefix), m); first != nil {
				onSecondResponse(first.Data, m.Data)
			}
		})
		if err != nil {
			return "", nil, err
		}
		in.subjectPrefix = prefix
	}

	in.lastID++
	request := sentRequest{id: in.lastID, response: make(chan *nats.Msg, 1)}
	in.requests[request.id%uint64(len(in.requests))] = request
	return in.subjectPrefix + strconv.FormatUint(request.id, 10), request.response, nil
}

// deliver passes a response to the request whose id is token, and returns nil. If that request
// already has a response, deliver returns the earlier response instead.
func (in *replyInbox) deliver(token string, response *nats.Msg) (first *nats.Msg) {
	id, _ := strconv.ParseUint(token, 10, 64)

	in.mu.Lock()
	defer in.mu.Unlock()
	request := &in.requests[id%uint64(len(in.requests))]
	if id == 0 || request.id != id {
		return nil // The request is unknown, or too old.
	}
	if request.firstResponse != nil {
		return request.firstResponse
	}

	request.firstResponse = response
	request.response <- response
	return nil
}
