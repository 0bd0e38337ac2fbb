package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// prefetch is how many messages a reader asks for in advance. Without payload they
	// still take 5 kB each in the client library.
	prefetch = 1024
	// beat is how often the server says that it has no message; a reader ends after two
	// times without a sign of life.
	beat = 2 * time.Second
	// forgotten is after how long without a request the server forgets a reader.
	forgotten = 30 * time.Second
)

// reader reads the stream in order, through one consumer on the server. It is never repaired:
// after its end the caller opens another one.
type reader struct {
	messages chan jetstream.Msg
	life     context.Context // ends with the reader; its cause says why
	end      context.CancelCauseFunc
}

// binding returns the consumer on the server that a reader pulls from.
type binding func(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error)

// temporary creates a consumer without acknowledgements, which the server forgets after its
// reader has ended. It replaces a consumer of the same name; an empty name is a random one.
func (b *Broker) temporary(name string, from uint64, headersOnly bool) binding {
	return func(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
		return b.replaceConsumer(ctx, js, from, jetstream.ConsumerConfig{Name: name, HeadersOnly: headersOnly,
			AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: forgotten, MemoryStorage: true, Replicas: 1})
	}
}

// replaceConsumer creates a consumer that begins at sequence from, 0 for the oldest message.
func (b *Broker) replaceConsumer(ctx context.Context, js jetstream.JetStream, from uint64, c jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	if from > 0 {
		c.DeliverPolicy, c.OptStartSeq = jetstream.DeliverByStartSequencePolicy, from
	}
	if c.Name != "" {
		if err := js.DeleteConsumer(ctx, b.stream, c.Name); err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return nil, err
		}
	}
	return js.CreateConsumer(ctx, b.stream, c)
}

// read opens a reader that holds up to buffer messages for next.
func (b *Broker) read(ctx context.Context, bind binding, buffer int, pull puller) (*reader, error) {
	l, ctx, done, err := b.request(ctx, consumerName)
	if err != nil {
		return nil, err
	}
	defer done()
	consumer, err := bind(ctx, l.js)
	if err != nil {
		return nil, readError(l.explainError(err))
	}
	life, err := b.up()
	if err != nil {
		return nil, err
	}
	r := &reader{messages: make(chan jetstream.Msg, buffer)}
	r.life, r.end = context.WithCancelCause(life)
	if err := pull(r, consumer); err != nil {
		r.end(err)
		return nil, readError(err)
	}
	return r, nil
}

// puller starts passing a consumer's messages to a reader, until the reader ends.
type puller func(*reader, jetstream.Consumer) error

// pullAhead sends the next request while messages of the last one are still arriving.
//
// It is for large requests only. If all requested messages arrive before the client library's
// goroutine has returned from sending the request, the library sends no further one, and the
// reader ends after two missed heartbeats.
func pullAhead(options ...jetstream.PullConsumeOpt) puller {
	return func(r *reader, c jetstream.Consumer) error {
		consume, err := c.Consume(r.deliver, append(options, jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) {
			if !errors.Is(err, jetstream.ErrConsumerLeadershipChanged) { // the client library continues after that one only
				r.end(err)
			}
		}))...)
		if err == nil {
			context.AfterFunc(r.life, consume.Stop)
		}
		return err
	}
}

// pullInTurn requests one buffer of messages, and the next one when that request has ended.
func pullInTurn(r *reader, c jetstream.Consumer) error {
	go func() {
		for r.life.Err() == nil {
			batch, err := c.Fetch(cap(r.messages), jetstream.FetchContext(r.life), jetstream.FetchHeartbeat(beat))
			if err == nil {
				for m := range batch.Messages() {
					r.deliver(m)
				}
				err = batch.Error()
			}
			if err != nil {
				r.end(err)
			}
		}
	}()
	return nil
}

func readError(err error) error {
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return ErrNoStream
	}
	return fmt.Errorf("read the stream: %w", err)
}

// deliver blocks while the buffer is full; the client library asks for no more meanwhile.
func (r *reader) deliver(m jetstream.Msg) {
	select {
	case r.messages <- m:
	case <-r.life.Done():
	}
}

// next blocks until there is a message, and returns up to max of those that are there.
func (r *reader) next(ctx context.Context, max int) ([]jetstream.Msg, error) {
	var out []jetstream.Msg
	select {
	case m := <-r.messages:
		out = append(make([]jetstream.Msg, 0, min(max, len(r.messages)+1)), m)
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-r.life.Done():
		if len(r.messages) == 0 {
			return nil, context.Cause(r.life)
		}
	}
	for len(out) < max && len(r.messages) > 0 { // only next receives
		out = append(out, <-r.messages)
	}
	return out, nil
}

// sequence returns a message's place on the stream, and how many come after it.
func sequence(m jetstream.Msg) (seq, pending uint64) {
	if meta, err := m.Metadata(); err == nil {
		return meta.Sequence.Stream, meta.NumPending
	}
	return 0, 0
}
