package broker

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// Answers configures Line.Answer.
//
// For package internal/fleet/headquarters of this module.
type Answers struct {
	// Answer returns the response to a request, nil for none. It is called from many
	// goroutines.
	Answer func(ctx context.Context, subject string, question []byte) []byte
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
	pingEvery = 5 * time.Second

	// maxRequestsPerSender limits a sender's requests in flight, so that a single site cannot
	// use up Answers.Room.
	perSender = 4
)

// Answer responds to requests on the given subjects, which may contain wildcards. It
// returns nil when ctx ends, and an error when the connection ends. The last token of a
// request's subject is the sender's name. Only that sender gets the response.
func (l *Line) Answer(ctx context.Context, subjects []string, a Answers) error {
	c, err := l.connect(ctx)
	if err != nil {
		return outage(l.where(), err)
	}

	r := &responder{Answers: a, line: l, senders: map[string]int{}}
	defer r.stop()
	for _, subject := range subjects {
		sub, failed := c.conn.Subscribe(subject, func(m *nats.Msg) { r.receive(ctx, m) })
		err = cmp.Or(err, failed)
		if failed == nil {
			defer func() { _ = sub.Unsubscribe() }() // fails if the connection has ended
		}
	}

	for ready := false; err == nil; ready = true {
		if !c.alive(ctx, pongTimeout) {
			err = fmt.Errorf("the server did not respond to a ping within %v", pongTimeout)
			break
		}
		if !ready {
			a.Ready()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-c.over.Done():
			err = context.Cause(c.over)
		case <-time.After(pingEvery):
		}
	}
	c.end(err)
	if ctx.Err() != nil {
		return nil
	}
	return outage(l.where(), context.Cause(c.over))
}

// responder handles the requests of one call of Line.Answer, and limits how many are in flight.
type responder struct {
	Answers
	line    *Line
	running sync.WaitGroup

	mu      sync.Mutex
	bytes   int64
	senders map[string]int
	stopped bool
}

// handleRequest runs the handler in a new goroutine, or responds with Busy if too many requests
// are in flight. A site whose secret was revoked gets no response from the handler.
func (r *responder) receive(ctx context.Context, m *nats.Msg) {
	sender, size := m.Subject[strings.LastIndexByte(m.Subject, '.')+1:], int64(len(m.Data)+1)
	if !r.line.mayReply(sender, m.Reply) {
		return
	}
	if !r.enter(sender, size) {
		r.respond(m, r.Busy)
		return
	}

	go func() {
		defer r.running.Done()

		var response []byte
		if hub := r.line.hub; hub == nil || hub.admits(ctx, sender) {
			response = r.Answer(ctx, m.Subject, m.Data)
		}

		r.leave(sender, size)
		if response != nil {
			r.respond(m, response)
		}
	}()
}

// mayReply reports whether the reply subject belongs to the sender. Permissions do not cover
// reply subjects, so a sender could otherwise make this connection publish anywhere.
func (l *Line) mayReply(sender, reply string) bool {
	return strings.HasPrefix(reply, inboxPrefix(sender)+".") || (l.hub == nil && strings.HasPrefix(reply, "_R_."))
}

// tryAcquire counts a request as in flight, unless that would exceed a limit. After a success the
// caller must call release and r.handlers.Done.
func (r *responder) enter(sender string, size int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	if r.stopped || r.senders[sender] >= perSender || r.bytes+size > max(r.Room, size) {
		return false
	}

	r.senders[sender]++
	r.bytes += size
	r.running.Add(1)
	return true
}

func (r *responder) leave(sender string, size int64) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.bytes -= size
	r.senders[sender]--
	if r.senders[sender] == 0 {
		delete(r.senders, sender)
	}
}

func (r *responder) respond(m *nats.Msg, response []byte) {
	if err := m.Respond(response); err != nil {
		r.line.log.Debug("could not send a response", "subject", m.Subject, "error", err)
	}
}

// stop waits for the requests in flight, and accepts no more.
func (r *responder) stop() {
	r.mu.Lock()
	r.stopped = true
	r.mu.Unlock()
	r.running.Wait()
}
