package uplink

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"outlog/internal/engine/natsconn"

	"github.com/nats-io/nats.go"
)

// Answers configures Line.Answer.
type Answers struct {
	// Answer returns the response to a request, nil for none. It is called from many
	// goroutines.
	Answer func(ctx context.Context, subject string, request []byte) []byte
	// Room limits the bytes of requests in flight. A request that exceeds the limit gets
	// the response Busy at once, so that its sender does not wait for a time-out.
	Room int64
	Busy []byte
	// Ready is called once the Line has subscribed to the subjects.
	Ready func()
}

const (
	// responderPingInterval is how often Answer pings its server. Together with pongTimeout, it
	// detects a dead server within 20 s.
	responderPingInterval = 5 * time.Second

	// maxRequestsPerSender limits a sender's requests in flight, so that a single site cannot
	// use up Answers.Room.
	maxRequestsPerSender = 4
)

// Answer responds to requests on the given subjects, which may contain wildcards. It
// returns nil when ctx ends, and an error when the connection ends. The last token of a
// request's subject is the sender's name. Only that sender gets the response.
func (l *Line) Answer(ctx context.Context, subjects []string, a Answers) error {
	sess, err := l.connect(ctx)
	if err != nil {
		return natsconn.OutageError(l.describeServers(), err)
	}

	r := &responder{Answers: a, line: l, inFlightBySender: map[string]int{}}
	defer r.stop()

	// fail ends the session. If the session has ended already, it reports that earlier cause.
	fail := func(err error) error {
		sess.Cancel(err)
		if ctx.Err() != nil {
			return nil
		}
		return natsconn.OutageError(l.describeServers(), context.Cause(sess.Ctx))
	}

	var subscribeErr error
	for _, subject := range subjects {
		sub, err := sess.Conn.Subscribe(subject, func(m *nats.Msg) { r.handleRequest(ctx, m) })
		if err != nil {
			subscribeErr = cmp.Or(subscribeErr, err)
			continue
		}
		defer func() { _ = sub.Unsubscribe() }() // The connection may be closed by then.
	}
	if subscribeErr != nil {
		return fail(subscribeErr)
	}

	// The first pong shows that the server has processed the subscriptions.
	if err := sess.keepPinging(ctx, a.Ready); err != nil {
		return fail(err)
	}
	return nil
}

// keepPinging pings the server until a ping fails or the session ends, and returns the reason. It
// returns nil if ctx ends between two pings.
func (s *lineSession) keepPinging(ctx context.Context, onFirstPong func()) error {
	for isFirst := true; ; isFirst = false {
		if err := s.Ping(ctx, pongTimeout); err != nil {
			return fmt.Errorf("the server did not respond to a ping: %w", err)
		}
		if isFirst {
			onFirstPong()
		}

		select {
		case <-ctx.Done():
			return nil
		case <-s.Ctx.Done():
			return context.Cause(s.Ctx)
		case <-time.After(responderPingInterval):
		}
	}
}

// responder handles the requests of one call of Line.Answer, and limits how many are in flight.
type responder struct {
	Answers
	line     *Line
	handlers sync.WaitGroup

	mu               sync.Mutex
	inFlightBytes    int64
	inFlightBySender map[string]int
	isStopped        bool
}

// handleRequest runs the handler in a new goroutine, or responds with Busy if too many requests
// are in flight. A site whose secret was revoked gets no response from the handler.
func (r *responder) handleRequest(ctx context.Context, request *nats.Msg) {
	sender := request.Subject[strings.LastIndexByte(request.Subject, '.')+1:]
	if !r.line.mayReply(sender, request.Reply) {
		return
	}

	size := int64(len(request.Data) + 1)
	if !r.tryAcquire(sender, size) {
		r.respond(request, r.Busy)
		return
	}

	go func() {
		defer r.handlers.Done()

		var response []byte
		if hub := r.line.hub; hub == nil || hub.revalidate(ctx, sender) {
			response = r.Answer(ctx, request.Subject, request.Data)
		}

		r.release(sender, size)
		if response != nil {
			r.respond(request, response)
		}
	}()
}

// mayReply reports whether the reply subject belongs to the sender. Permissions do not cover
// reply subjects, so a sender could otherwise make this connection publish anywhere.
func (l *Line) mayReply(sender, reply string) bool {
	isSendersInbox := strings.HasPrefix(reply, natsconn.InboxPrefix(sender)+".")

	// An external server replaces the inbox with "_R_.…" when a request crosses accounts.
	isFromOtherAccount := l.hub == nil && strings.HasPrefix(reply, "_R_.")
	return isSendersInbox || isFromOtherAccount
}

// tryAcquire counts a request as in flight, unless that would exceed a limit. After a success the
// caller must call release and r.handlers.Done.
func (r *responder) tryAcquire(sender string, size int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	// A request that is larger than Room is accepted if it is the only one.
	exceedsBytes := r.inFlightBytes+size > max(r.Room, size)
	isSenderAtLimit := r.inFlightBySender[sender] >= maxRequestsPerSender
	if r.isStopped || isSenderAtLimit || exceedsBytes {
		return false
	}

	r.inFlightBySender[sender]++
	r.inFlightBytes += size
	r.handlers.Add(1)
	return true
}

func (r *responder) release(sender string, size int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.inFlightBytes -= size
	r.inFlightBySender[sender]--
	if r.inFlightBySender[sender] == 0 {
		delete(r.inFlightBySender, sender)
	}
}

func (r *responder) respond(request *nats.Msg, response []byte) {
	if err := request.Respond(response); err != nil {
		r.line.log.Debug("could not send a response", "subject", request.Subject, "error", err)
	}
}

// stop waits for the requests in flight, and accepts no more.
func (r *responder) stop() {
	r.mu.Lock()
	r.isStopped = true
	r.mu.Unlock()
	r.handlers.Wait()
}
