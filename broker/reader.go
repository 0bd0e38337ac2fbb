package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// prefetchMessages is how many messages a reader requests in advance. Even without its payload,
	// each message takes 5 kB in the client library.
	prefetchMessages = 1024

	// heartbeatInterval is how often the server signals an idle reader. The reader fails after two
	// missed heartbeats.
	heartbeatInterval = 2 * time.Second

	// inactiveThreshold is how long the server keeps an ephemeral consumer that sends no requests.
	inactiveThreshold = 30 * time.Second
)

// streamReader reads the stream in order through one NATS consumer. It does not recover from an
// error, so the caller must then open a new reader.
type streamReader struct {
	messages chan jetstream.Msg
	ctx      context.Context // It ends when the reader stops, and its cause says why.
	stop     context.CancelCauseFunc
}

// bindFunc creates or looks up the NATS consumer that a reader pulls from.
type bindFunc func(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error)

// bindEphemeral returns a bindFunc that creates an ephemeral consumer without acknowledgements. It
// replaces any consumer of the same name. If name is empty, the consumer gets a random one.
func (b *Broker) bindEphemeral(name string, startSeq uint64, headersOnly bool) bindFunc {
	return func(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
		return b.replaceConsumer(ctx, js, startSeq, jetstream.ConsumerConfig{
			Name:              name,
			HeadersOnly:       headersOnly,
			AckPolicy:         jetstream.AckNonePolicy,
			InactiveThreshold: inactiveThreshold,
			MemoryStorage:     true,
			Replicas:          1,
		})
	}
}

// replaceConsumer deletes the consumer named in config, and creates it again at startSeq. A
// startSeq of 0 means the oldest message.
func (b *Broker) replaceConsumer(
	ctx context.Context, js jetstream.JetStream, startSeq uint64, config jetstream.ConsumerConfig,
) (jetstream.Consumer, error) {
	if startSeq > 0 {
		config.DeliverPolicy = jetstream.DeliverByStartSequencePolicy
		config.OptStartSeq = startSeq
	}

	if config.Name != "" {
		err := js.DeleteConsumer(ctx, b.streamName, config.Name)
		if err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return nil, err
		}
	}
	return js.CreateConsumer(ctx, b.streamName, config)
}

// openReader starts a reader that buffers up to bufferSize messages. The reader outlives ctx, and
// stops when the server goes down.
func (b *Broker) openReader(ctx context.Context, bind bindFunc, bufferSize int, pull pullFunc) (*streamReader, error) {
	conn, ctx, done, err := b.beginRequest(ctx, consumerConnName)
	if err != nil {
		return nil, err
	}
	defer done()

	consumer, err := bind(ctx, conn.js)
	if err != nil {
		return nil, readError(conn.explainError(err))
	}

	upCtx, err := b.upContext()
	if err != nil {
		return nil, err
	}
	r := &streamReader{messages: make(chan jetstream.Msg, bufferSize)}
	r.ctx, r.stop = context.WithCancelCause(upCtx)
	if err := pull(r, consumer); err != nil {
		r.stop(err)
		return nil, readError(err)
	}
	return r, nil
}

// pullFunc starts passing a consumer's messages to a reader, until the reader ends.
type pullFunc func(*streamReader, jetstream.Consumer) error

// pullAhead returns a pullFunc that requests the next batch while the previous one still arrives.
//
// Use it only for large batches, because the client library has a race. If a whole batch arrives
// before the library has returned from sending the request, it never requests another. The reader
// then fails after two missed heartbeats.
func pullAhead(options ...jetstream.PullConsumeOpt) pullFunc {
	return func(r *streamReader, c jetstream.Consumer) error {
		onError := func(_ jetstream.ConsumeContext, err error) {
			// A change of leader is the only error that the client library recovers from.
			if !errors.Is(err, jetstream.ErrConsumerLeadershipChanged) {
				r.stop(err)
			}
		}

		subscription, err := c.Consume(r.deliver, append(options, jetstream.ConsumeErrHandler(onError))...)
		if err != nil {
			return err
		}
		context.AfterFunc(r.ctx, subscription.Stop)
		return nil
	}
}

// pullSequentially is a pullFunc that requests the next batch only after the previous one has
// ended. Unlike pullAhead, it is safe for small batches.
func pullSequentially(r *streamReader, c jetstream.Consumer) error {
	go func() {
		for r.ctx.Err() == nil {
			if err := r.pullBatch(c); err != nil {
				r.stop(err)
			}
		}
	}()
	return nil
}

// pullBatch requests as many messages as the buffer holds, and delivers them as they arrive.
func (r *streamReader) pullBatch(consumer jetstream.Consumer) error {
	batch, err := consumer.Fetch(cap(r.messages),
		jetstream.FetchContext(r.ctx), jetstream.FetchHeartbeat(heartbeatInterval))
	if err != nil {
		return err
	}

	for m := range batch.Messages() {
		r.deliver(m)
	}
	return batch.Error()
}

func readError(err error) error {
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return ErrNoStream
	}
	return fmt.Errorf("read the stream: %w", err)
}

// deliver adds a message to the buffer. It blocks while the buffer is full, which keeps the client
// library from requesting more.
func (r *streamReader) deliver(m jetstream.Msg) {
	select {
	case r.messages <- m:
	case <-r.ctx.Done():
	}
}

// next waits for a message, and returns up to limit buffered messages. A reader that has stopped
// returns its remaining messages before it returns its error.
func (r *streamReader) next(ctx context.Context, limit int) ([]jetstream.Msg, error) {
	var msgs []jetstream.Msg
	select {
	case m := <-r.messages:
		msgs = append(make([]jetstream.Msg, 0, min(limit, len(r.messages)+1)), m)
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-r.ctx.Done():
		if len(r.messages) == 0 {
			return nil, context.Cause(r.ctx)
		}
	}

	// These receives cannot block, because no other goroutine reads the channel.
	for len(msgs) < limit && len(r.messages) > 0 {
		msgs = append(msgs, <-r.messages)
	}
	return msgs, nil
}

// sequenceOf returns a message's stream sequence, and the number of messages that follow it.
func sequenceOf(m jetstream.Msg) (seq, pending uint64) {
	meta, err := m.Metadata()
	if err != nil {
		return 0, 0
	}
	return meta.Sequence.Stream, meta.NumPending
}
