package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"outlog/internal/platform"
)

// Line carries questions and answers over NATS servers that are not ours. They need no
// JetStream. It connects when it is used, and again at the next use after the connection
// ended, so a server that is away, or a permission that is missing, is noticed by the
// caller alone, which decides when to try again.
//
// For packages internal/fleet, internal/headquarters, internal/run and node of this module.
type Line struct {
	nats NATS
	name string
	log  *slog.Logger

	mu       sync.Mutex
	contact  *contact
	patience time.Duration

	refusal atomic.Pointer[refusal] // nil: the last question was answered, or no server was there
}

// refusal is the end of a connection that a server accepted, for example because a
// permission is missing. Each one costs some kilobytes for certificates and credentials.
type refusal struct {
	since, until time.Time // first refusal in a row; Ask connects again after until
	err          error
}

// longestRefusal is the longest time without another connection after a refusal. It grows
// to that: a quarter of the time since the first one.
const longestRefusal = 10 * time.Minute

func (l *Line) refuse(err error) {
	now := time.Now()
	r := &refusal{since: now, err: err}
	if last := l.refusal.Load(); last != nil {
		r.since = last.since
	}
	r.until = now.Add(min(now.Sub(r.since)/4, longestRefusal))
	l.refusal.Store(r)
}

// contact is one connection of a Line.
type contact struct {
	conn *nats.Conn
	// over ends with the connection, or when the server refuses something for lack of a
	// permission; its cause says why.
	over context.Context
	end  context.CancelCauseFunc
}

// lineTimeout bounds connecting. A question is given ten times as long as the last one took,
// within these bounds, and twice as long after each that got no answer.
const lineTimeout, leastPatience, mostPatience = 10 * time.Second, 3 * time.Second, time.Minute

// ErrTooLarge is returned by Ask for a question that the server does not take.
//
// For package internal/fleet of this module.
var ErrTooLarge = errors.New("larger than the NATS server takes")

// NewLine returns a line to the servers of n.URL. The connection is shown on the server
// under this name. It does no I/O. Errors: ErrInvalidOption.
//
// For packages internal/run and node of this module.
func NewLine(n NATS, name string, logger *slog.Logger) (*Line, error) {
	n.Replicas, n.Subject = cmp.Or(n.Replicas, 1), cmp.Or(n.Subject, "outlog")
	if n.URL == "" {
		return nil, fmt.Errorf("%w: NATS.URL is empty, want nats://host:port or tls://host:port", ErrInvalidOption)
	}
	if err := n.validate(); err != nil {
		return nil, err
	}
	return &Line{nats: n, name: name, log: platform.LoggerOption(logger)}, nil
}

// Ask sends a question and returns the answer.
//
// Errors: ErrTooLarge, or relay.ErrOutage with what is in the way, for example the
// permission that is missing.
func (l *Line) Ask(ctx context.Context, subject string, question []byte) ([]byte, error) {
	if r := l.refusal.Load(); r != nil && time.Now().Before(r.until) {
		return nil, outage(l.where(), r.err)
	}
	s, err := l.connect(ctx)
	if err != nil {
		return nil, outage(l.where(), err)
	}
	if limit := s.conn.MaxPayload(); int64(len(question)) > limit {
		return nil, fmt.Errorf("%d bytes are %w, %d", len(question), ErrTooLarge, limit)
	}
	patience, begun := l.wait(0), time.Now()
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	defer context.AfterFunc(s.over, cancel)()
	answer, err := s.conn.RequestWithContext(limited, subject, question)
	switch {
	case err == nil:
		l.refusal.Store(nil)
		l.wait(10 * time.Since(begun))
		return answer.Data, nil
	case errors.Is(limited.Err(), context.DeadlineExceeded):
		l.wait(2 * patience)
		err = fmt.Errorf("no answer within %v", patience.Round(time.Millisecond))
		if !s.alive(ctx, patience) {
			s.end(err)
		}
	case errors.Is(err, nats.ErrNoResponders):
		l.refusal.Store(nil)
		err = errors.New("headquarters does not listen there")
	default:
		err = cmp.Or(context.Cause(s.over), err)
	}
	return nil, outage(l.where(), err)
}

// alive reports whether the server itself answers. A mobile line that has got another
// address leaves a connection that is open, and leads nowhere.
func (c *contact) alive(ctx context.Context, patience time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return c.conn.FlushWithContext(ctx) == nil
}

// wait sets how long the next question may take, unless d is 0, and returns it.
func (l *Line) wait(d time.Duration) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d > 0 {
		l.patience = d
	}
	l.patience = min(max(l.patience, leastPatience), mostPatience)
	return l.patience
}

// Answers configures Line.Answer.
//
// For package internal/headquarters of this module.
type Answers struct {
	// Answer returns the answer to a question, nil for none. It is called from many
	// goroutines.
	Answer func(ctx context.Context, subject string, question []byte) []byte
	// Room is how many bytes the questions may have that are answered at the same time.
	// One that finds no room gets Busy at once, so that its sender need not wait in vain.
	Room int64
	Busy []byte
	// Ready is called when the line listens.
	Ready func()
}

// Answer answers the questions on subjects, which may have wildcards, until ctx or the
// connection ends; the error says why the connection did.
func (l *Line) Answer(ctx context.Context, subjects []string, a Answers) error {
	s, err := l.connect(ctx)
	if err != nil {
		return outage(l.where(), err)
	}
	var answering sync.WaitGroup
	defer answering.Wait()
	var taken atomic.Int64
	respond := func(m *nats.Msg, text []byte) {
		if err := m.Respond(text); err != nil {
			l.log.Debug("answer not sent", "subject", m.Subject, "error", err)
		}
	}
	answer := func(m *nats.Msg) {
		// Inboxes begin with "_", also those that a server has rewritten. With another subject
		// the asker would use this connection's rights to publish where it may not.
		if !strings.HasPrefix(m.Reply, "_") {
			return
		}
		size := int64(len(m.Data) + 1)
		if taken.Add(size) > max(a.Room, size) {
			taken.Add(-size)
			respond(m, a.Busy)
			return
		}
		answering.Go(func() {
			defer taken.Add(-size)
			if text := a.Answer(ctx, m.Subject, m.Data); text != nil {
				respond(m, text)
			}
		})
	}
	var subs []*nats.Subscription
	for _, subject := range subjects {
		sub, failed := s.conn.Subscribe(subject, answer)
		subs, err = append(subs, sub), cmp.Or(err, failed)
	}
	if err == nil {
		soon, cancel := context.WithTimeout(ctx, lineTimeout)
		err = s.conn.FlushWithContext(soon)
		cancel()
	}
	if err != nil {
		l.Close()
		return outage(l.where(), cmp.Or(context.Cause(s.over), err))
	}
	a.Ready()
	select {
	case <-ctx.Done():
		for _, sub := range subs {
			_ = sub.Unsubscribe()
		}
		return nil
	case <-s.over.Done():
		return outage(l.where(), context.Cause(s.over))
	}
}

// Close ends the connection. The line may be used again.
func (l *Line) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.contact != nil {
		l.contact.end(nats.ErrConnectionClosed)
		l.contact = nil
	}
}

// where names the servers without their secrets.
func (l *Line) where() string {
	hosts, _ := l.nats.hosts()
	return "NATS server " + strings.Join(hosts, ", ")
}

// connect returns the connection, a new one if the last has ended.
func (l *Line) connect(ctx context.Context) (*contact, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.contact != nil && l.contact.over.Err() == nil {
		return l.contact, nil
	}
	s := &contact{}
	s.over, s.end = context.WithCancelCause(context.Background())
	keep := context.AfterFunc(ctx, func() { s.end(ctx.Err()) }) // a caller that gives up does not wait for a server that says nothing
	dial, reached := outside(s.over, lineTimeout), false
	conn, err := nats.Connect(l.nats.URL, append(l.nats.connectOptions(),
		nats.Name(l.name),
		nats.SetCustomDialer(dialer(func(network, address string) (net.Conn, error) {
			conn, err := dial(network, address)
			if err != nil {
				return nil, err
			}
			reached = true
			// TCP's own signs of life, every 15 s, would be more than all questions.
			if c, ok := conn.(*cutConn).Conn.(*net.TCPConn); ok {
				_ = c.SetKeepAlive(false)
			}
			return conn, nil
		})),
		nats.NoReconnect(),
		nats.Timeout(lineTimeout),
		nats.ClosedHandler(func(c *nats.Conn) { s.end(cmp.Or(c.LastError(), nats.ErrConnectionClosed)) }),
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			l.log.Debug("connection", "name", l.name, "error", err)
			// The server forgets a subscription that it refused, and new credentials are
			// read when a connection begins.
			if errors.Is(err, nats.ErrPermissionViolation) {
				err = fmt.Errorf("a permission is missing: %w", err)
				l.refuse(err)
				s.end(err)
			}
		}),
	)...)
	if ended := !keep(); ended && err == nil {
		err = ctx.Err()
	}
	if err = withRemedy(err); err != nil {
		if reached && ctx.Err() == nil {
			l.refuse(err)
		}
		s.end(err)
		return nil, err
	}
	s.conn = conn
	context.AfterFunc(s.over, conn.Close)
	l.contact = s
	return s, nil
}
