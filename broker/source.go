package broker

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outlog/consumer"
	"outlog/internal/base/retry"
	"outlog/outbox"
)

// maxLag is by how many messages a source may lag. Beyond that it skips to its start sequence:
// each message would only repeat that the log has new events, and cost as much as applying one.
const maxLag = 16 * prefetch

// A skip on the embedded server costs as much as a few deliveries. So hints from it are
// fetched a few at a time, and skip to the end of each burst.
const (
	fewHints = 8
	burst    = 3 * fewHints // more than can be on their way, so a skip never goes back
)

// Durable is the name of the durable NATS consumer that a node uses on its embedded
// server. Other clients are not allowed to use this name.
const Durable = "consumers"

// maxName bounds the name; the server allows 255 bytes.
const maxName = 200

// Source notifies consumers of new events on the stream. It keeps a pull request open, so
// Fetch gets a message as soon as it is stored.
type Source struct {
	broker  *Broker
	name    string
	durable bool // the server keeps its place and awaits acknowledgements
	start   func(ctx context.Context) (uint64, error)
	at      atomic.Uint64          // sequence that Fetch has come to
	reader  atomic.Pointer[reader] // nil before the first Fetch
	closed  atomic.Bool

	// Used by Fetch only:
	skips   bool         // the next reader begins at the start sequence
	skipped uint64       // sequence that the last skip of a burst went to
	refused retry.Outage // by an external server
	again   time.Time    // when to ask that server again
}

var _ consumer.Source = (*Source)(nil)

// Source returns a source that reads the stream through a durable NATS consumer with the
// given name. The first Fetch creates the NATS consumer. Fetch recreates it if the stream
// was rebuilt, or if it lags by more than 16,384 messages.
//
// A new NATS consumer starts at the sequence that startSeq returns, where 0 means the
// oldest message. After a rebuild, it may also get earlier messages. A message that is
// not acknowledged within Options.AckWait is delivered again.
//
// Fetch must be called from one goroutine at a time. Close, or the end of Run, releases
// the source, but the durable consumer stays on the server.
func (b *Broker) Source(name string, startSeq func(ctx context.Context) (uint64, error)) *Source {
	return &Source{broker: b, name: token(name, maxName), durable: true, start: startSeq}
}

// Hints returns a source that only signals that there are new events. It is for consumers
// that read the events themselves from the log. From a burst of messages, it may deliver
// only the first few and the last. It needs no acknowledgements, and keeps no durable
// state on the server. After an interruption, it resumes at startSeq or after its last
// delivery, whichever is later.
//
// After each connect, Fetch returns an empty result to show that the stream is available.
// A broker supports only one such source, whose name is the constant Durable.
//
// For package node of this module.
func (b *Broker) Hints(startSeq func(ctx context.Context) (uint64, error)) *Source {
	b.hints.Store(true)
	return &Source{broker: b, name: Durable, start: startSeq}
}

// Fetch waits for deliveries, and returns up to max of them. They are in stream order,
// except for redeliveries. A delivery has only the position and the id of its event.
// Delivery.LogID is "" if the message was not published by an outlog relay.
//
// Errors: ctx's error, ErrDown, ErrNoStream, ErrClosed, startSeq's error, and the client library's error.
func (s *Source) Fetch(ctx context.Context, max int) ([]consumer.Delivery, error) {
	if max < 1 {
		return nil, fmt.Errorf("%w: max is %d, want at least 1", ErrInvalidOption, max)
	}
	if s.closed.Load() {
		return nil, ErrClosed
	}
	if !s.hasUsableReader() {
		if err := s.open(ctx); err != nil {
			return nil, err
		}
		if !s.durable {
			return nil, nil
		}
	}
	r := s.reader.Load()
	msgs, err := r.next(ctx, max)
	if err != nil {
		return nil, fmt.Errorf("consumer %s: %w", s.name, err)
	}
	out := make([]consumer.Delivery, len(msgs))
	var pending uint64
	for i, m := range msgs {
		e := decode(m.Headers(), nil)
		out[i] = consumer.Delivery{LogID: e.LogID, Record: outbox.Record{Position: e.Record.Position, EventID: e.Record.EventID}, Ack: func() error { return nil }}
		if s.durable {
			out[i].Ack = m.Ack
		}
		out[i].Seq, pending = sequence(m)
	}
	s.at.Store(out[len(out)-1].Seq)
	if s.skipsBursts() {
		s.skipBurst(ctx, pending)
	} else if pending > maxLag {
		if from, err := s.start(ctx); err == nil && from > s.at.Load()+1 {
			s.skips = true
			r.end(ErrClosed)
		}
	}
	return out, nil
}

// skipsBursts reports whether the source gives hints from the embedded server.
func (s *Source) skipsBursts() bool { return !s.durable && !s.broker.external() }

// skipBurst makes the server go on at the last of the pending messages, if they are many.
// After an error it delivers them all.
func (s *Source) skipBurst(ctx context.Context, pending uint64) {
	at := s.at.Load()
	if pending <= burst || at < s.skipped { // it was sent before the last skip
		return
	}
	l, ctx, done, err := s.broker.request(ctx, consumerName)
	if err != nil {
		return
	}
	defer done()
	// pending is too high for a reader that began after the stream's end, as after a power cut.
	if info, err := s.broker.info(ctx, l); err == nil && info.State.LastSeq > at+burst {
		s.skipped = info.State.LastSeq
		_, _ = l.js.ResetConsumerToSequence(ctx, s.broker.stream, s.name, s.skipped)
	}
}

// hasUsableReader reports whether Fetch goes on with its reader. A durable takes the messages that an
// ended reader still holds: the next acknowledgement would cover them.
func (s *Source) hasUsableReader() bool {
	r := s.reader.Load()
	return r != nil && !s.skips && (r.life.Err() == nil || (s.durable && len(r.messages) > 0))
}

// open opens the next reader.
func (s *Source) open(ctx context.Context) error {
	if _, err := s.refused.Last(); time.Now().Before(s.again) {
		return err
	}
	r, err := s.newReader(ctx)
	if err != nil {
		s.backOff(err)
		return err
	}
	s.refused.End()
	s.skips, s.skipped = false, 0
	s.reader.Store(r)
	if s.closed.Load() { // Close may have seen the reader before this one
		r.end(ErrClosed)
		return ErrClosed
	}
	return nil
}

// newReader returns a reader for this kind of source.
func (s *Source) newReader(ctx context.Context) (*reader, error) {
	switch {
	case s.skipsBursts():
		return s.broker.read(ctx, s.bindHints, fewHints, pullInTurn)
	case s.durable:
		return s.broker.read(ctx, s.bindDurable, prefetch, pullAhead(jetstream.PullMaxMessages(prefetch), jetstream.PullHeartbeat(beat)))
	default: // the connection to an external server may be metered
		return s.broker.read(ctx, s.bindHints, prefetch,
			pullAhead(jetstream.PullMaxMessages(prefetch), jetstream.PullExpiry(10*time.Minute), jetstream.PullHeartbeat(30*time.Second)))
	}
}

// bindHints creates a temporary consumer that begins after the last delivery or later.
func (s *Source) bindHints(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	from, err := s.start(ctx)
	if err != nil {
		return nil, fmt.Errorf("start sequence: %w", err)
	}
	from = max(from, s.at.Load()+1)
	name := s.name
	if s.broker.external() {
		name = "" // A copy of the database would read under the same name.

		// A stream that an administrator has created again starts at sequence 1.
		stream, err := js.Stream(ctx, s.broker.stream)
		if err != nil {
			return nil, err
		}
		from = min(from, stream.CachedInfo().State.LastSeq+1)
	}
	s.at.Store(from - 1)
	return s.broker.temporary(name, from, true)(ctx, js)
}

// bindDurable returns the durable, and creates it if it is missing or has other settings.
func (s *Source) bindDurable(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	want := jetstream.ConsumerConfig{Name: s.name, Durable: s.name, HeadersOnly: true, AckPolicy: jetstream.AckAllPolicy,
		AckWait: s.broker.opts.AckWait, MaxDeliver: -1, MaxAckPending: maxLag}
	c, err := js.Consumer(ctx, s.broker.stream, s.name)
	if err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
		return c, err
	}
	if err == nil && !s.skips && deliversAlike(c.CachedInfo().Config, want) {
		return c, nil
	}
	from, err := s.start(ctx)
	if err != nil {
		return nil, fmt.Errorf("start sequence: %w", err)
	}
	return s.broker.replaceConsumer(ctx, js, from, want)
}

// deliversAlike reports whether an existing durable delivers every message as want would.
func deliversAlike(have, want jetstream.ConsumerConfig) bool {
	return have.AckPolicy == want.AckPolicy && have.AckWait == want.AckWait && have.MaxDeliver == want.MaxDeliver &&
		have.MaxAckPending == want.MaxAckPending && have.HeadersOnly && have.PauseUntil == nil &&
		have.FilterSubject == "" && len(have.FilterSubjects) == 0
}

// backOff keeps a consumer that tries again each second from asking an external server as
// often: the connection may be metered.
func (s *Source) backOff(err error) {
	if !s.durable && s.broker.external() && !errors.Is(err, ErrDown) {
		s.refused.Fail(err)
		s.again = time.Now().Add(s.refused.Delay(100*time.Millisecond, 5*time.Minute))
	}
}

// Drained blocks until every message of the stream has been delivered and, if the source
// is durable, acknowledged. A stream that does not exist counts as drained. It returns
// ctx's error if ctx ends first.
func (s *Source) Drained(ctx context.Context) error {
	for {
		done, err := s.drained(ctx)
		if done {
			return nil
		}
		if !retry.Pause(ctx, 20*time.Millisecond) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

func (s *Source) drained(ctx context.Context) (bool, error) {
	if !s.durable {
		tail, err := s.broker.Tail(ctx)
		return err == nil && (tail.Msgs == 0 || s.at.Load() >= tail.LastSeq), err
	}
	l, ctx, done, err := s.broker.request(ctx, consumerName)
	if err != nil {
		return false, err
	}
	defer done()
	c, err := l.js.Consumer(ctx, s.broker.stream, s.name)
	if err != nil {
		return errors.Is(err, jetstream.ErrStreamNotFound), readError(err)
	}
	return c.CachedInfo().NumPending == 0 && c.CachedInfo().NumAckPending == 0, nil
}

// Close ends the source.
func (s *Source) Close() {
	s.closed.Store(true)
	if r := s.reader.Load(); r != nil {
		r.end(ErrClosed)
	}
}
