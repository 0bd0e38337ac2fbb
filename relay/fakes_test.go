package relay_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"outlog/relay"
)

// fakeStream is an in-memory stream. It needs no broker, and works in virtual time.
type fakeStream struct {
	mu       sync.Mutex
	exists   bool
	firstSeq uint64
	msgs     []relay.Message
	down     error // returned by Tail and Append, if not nil
}

func (s *fakeStream) lastSeq() uint64 { return s.firstSeq + uint64(len(s.msgs)) - 1 }

// messageCount returns the number of messages. It is safe to call while a relay runs.
func (s *fakeStream) messageCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.msgs)
}

func (s *fakeStream) Tail(context.Context) (relay.Tail, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down != nil || !s.exists {
		return relay.Tail{}, s.down
	}
	return relay.Tail{Exists: true, FirstSeq: s.firstSeq, LastSeq: s.lastSeq(), Msgs: uint64(len(s.msgs))}, nil
}

func (s *fakeStream) Get(_ context.Context, seq uint64) (relay.Message, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq < s.firstSeq || seq > s.lastSeq() {
		return relay.Message{}, relay.ErrNoMessage
	}
	return s.msgs[seq-s.firstSeq], nil
}

func (s *fakeStream) Append(_ context.Context, base uint64, msgs []relay.Message) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.down != nil {
		return 0, s.down
	}
	if base != s.lastSeq() {
		return 0, relay.ErrConflict
	}
	s.msgs = append(s.msgs, msgs...)
	return len(msgs), nil
}

func (s *fakeStream) Recreate(_ context.Context, firstSeq uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exists, s.firstSeq, s.msgs = true, firstSeq, nil
	return nil
}

func (s *fakeStream) setDown(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.down = err
}

// truncate loses all but the first n messages.
func (s *fakeStream) truncate(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.msgs = s.msgs[:min(n, len(s.msgs))]
}

// dropOldest drops the first n messages, as a stream's limits do.
func (s *fakeStream) dropOldest(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.firstSeq, s.msgs = s.firstSeq+uint64(n), slices.Clone(s.msgs[n:])
}

// remove deletes the stream with all its messages.
func (s *fakeStream) remove() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exists, s.msgs = false, nil
}

// appendForeign adds n messages that belong to no log.
func (s *fakeStream) appendForeign(t testing.TB, n int) {
	_, err := s.Append(t.Context(), s.lastSeq(), make([]relay.Message, n))
	require.NoError(t, err)
}

// faultyPublisher publishes messages until fault returns an error for one, and then returns that error.
type faultyPublisher struct {
	relay.Publisher
	mu    sync.Mutex
	fault func(m *relay.Message) error
	calls int // of Append
}

func (p *faultyPublisher) Append(ctx context.Context, base uint64, msgs []relay.Message) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls++

	for i := range msgs {
		var fault error
		if p.fault != nil {
			fault = p.fault(&msgs[i])
		}
		if fault == nil {
			continue
		}
		if i == 0 {
			return 0, fault
		}
		n, err := p.Publisher.Append(ctx, base, msgs[:i])
		return n, cmp.Or(err, fault)
	}
	return p.Publisher.Append(ctx, base, msgs)
}

func (p *faultyPublisher) setFault(fault func(m *relay.Message) error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.fault = fault
}

func (p *faultyPublisher) publishCount() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.calls
}

var errTimeout = fmt.Errorf("%w: timed out", relay.ErrOutage)

func refuseAsTooLarge(m *relay.Message) error {
	return &relay.RefusedError{Position: m.Record.Position, Code: 10054, Reason: "message size exceeds maximum allowed"}
}

// onlyForEvent applies a fault to one version of an aggregate.
func onlyForEvent(aggregate string, version int64, fault func(m *relay.Message) error) func(m *relay.Message) error {
	return func(m *relay.Message) error {
		if m.Record.AggregateID == aggregate && m.Record.AggregateVersion == version {
			return fault(m)
		}
		return nil
	}
}

func timeOut(*relay.Message) error { return errTimeout }
