package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outlog/internal/engine/natsconn"
	"outlog/relay"
)

// Get returns the message at seq, including its payload. LogID is "" if no outlog relay wrote the
// message. Get blocks for one request.
//
// Errors: relay.ErrNoMessage, relay.ErrOutage.
func (p *publisher) Get(ctx context.Context, seq uint64) (relay.Message, error) {
	conn, ctx, done, err := p.broker.beginRequest(ctx, relayConnName)
	if err != nil {
		return relay.Message{}, natsconn.OutageError("get", err)
	}
	defer done()

	messages := make([]*relay.Message, 1)
	if err := p.fillWithWholeMessages(ctx, conn, seq, messages); err != nil {
		return relay.Message{}, natsconn.OutageError("get", conn.explainError(err))
	}
	if messages[0] == nil {
		return relay.Message{}, fmt.Errorf("get sequence %d: %w", seq, relay.ErrNoMessage)
	}
	return *messages[0], nil
}

// GetRange returns count messages from firstSeq on, with nil for each that the stream does not have.
// They may lack their payloads. After an error, it returns the leading messages that have arrived.
//
// It has two ways to read from an external server, and switches after each failure. Whole messages
// take one round trip, but the server disconnects a client whose link is too slow for them. Headers
// alone are small, but require a consumer, which takes more round trips and may not be allowed.
//
// Errors: relay.ErrOutage.
func (p *publisher) GetRange(ctx context.Context, firstSeq uint64, count int) ([]*relay.Message, error) {
	conn, ctx, done, err := p.broker.beginRequest(ctx, relayConnName)
	if err != nil {
		return nil, natsconn.OutageError("get", err)
	}
	defer done()

	messages := make([]*relay.Message, count)
	if p.readsHeadersOnly {
		err = p.fillWithHeaders(ctx, conn, firstSeq, messages)
	}

	// A consumer may read a replica that lags, so only this step proves that a message is missing.
	if err == nil {
		err = p.fillWithWholeMessages(ctx, conn, firstSeq, messages)
	}

	if err != nil {
		p.readsHeadersOnly = p.broker.isExternal() && !p.readsHeadersOnly
		if gap := slices.Index(messages, nil); gap >= 0 {
			messages = messages[:gap]
		}
		return messages, natsconn.OutageError("get", conn.explainError(err))
	}
	return messages, nil
}

// fillWithHeaders sets messages[i] to the message at firstSeq+i without its payload, for each
// message that an ephemeral consumer delivers.
func (p *publisher) fillWithHeaders(
	ctx context.Context, conn *connection, firstSeq uint64, messages []*relay.Message,
) error {
	info, err := p.broker.streamInfo(ctx, conn)
	if err != nil {
		return err
	}
	if info.Config.Retention != jetstream.LimitsPolicy {
		return nil // The server could delete the messages that the consumer has read.
	}

	consumer, err := p.broker.bindEphemeral("", firstSeq, true)(ctx, conn.js)
	if err != nil {
		return err
	}
	state := consumer.CachedInfo()
	defer conn.deleteIfTemporary(state)
	if state.NumPending == 0 {
		return nil
	}

	count := uint64(len(messages))
	if limit := state.Config.MaxRequestBatch; limit > 0 {
		count = min(count, uint64(limit))
	}
	batch, err := consumer.Fetch(int(min(count, state.NumPending)), jetstream.FetchContext(ctx))
	if err != nil {
		return err
	}
	for m := range batch.Messages() {
		meta, err := m.Metadata()
		if err != nil {
			return err
		}
		if seq := meta.Sequence.Stream; seq >= firstSeq && seq < firstSeq+count {
			messages[seq-firstSeq] = new(decodeMessage(m.Headers(), nil))
		}
	}
	return batch.Error()
}

// fillWithWholeMessages sets each messages[i] that is nil to the message at firstSeq+i, if the stream
// has it. It sends all requests at once.
func (p *publisher) fillWithWholeMessages(
	ctx context.Context, conn *connection, firstSeq uint64, messages []*relay.Message,
) error {
	stream, err := p.streamForGet(ctx, conn)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	errs := make([]error, len(messages))
	var requests sync.WaitGroup
	for i, message := range messages {
		if message == nil {
			requests.Go(func() { messages[i], errs[i] = getMessage(ctx, stream, firstSeq+uint64(i)) })
		}
	}
	requests.Wait()
	return cmp.Or(errs...)
}

// getMessage returns the message at seq, or nil if the stream does not have it.
func getMessage(ctx context.Context, stream jetstream.Stream, seq uint64) (*relay.Message, error) {
	if seq == 0 {
		return nil, nil
	}

	raw, err := stream.GetMsg(ctx, seq)
	switch {
	case errors.Is(err, jetstream.ErrMsgNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		return nil, nil
	case errors.Is(err, nats.ErrBadHeaderMsg):
		return &relay.Message{}, nil // No relay writes a malformed header.
	case err != nil:
		return nil, err
	}
	return new(decodeMessage(raw.Header, raw.Data)), nil
}

// streamForGet returns the handle through which conn reads the stream's messages.
func (p *publisher) streamForGet(ctx context.Context, conn *connection) (jetstream.Stream, error) {
	if p.cachedStreamConn != conn {
		s, err := conn.js.Stream(ctx, p.broker.streamName)
		if err != nil {
			return nil, err
		}

		// A direct get needs another permission, and may read a replica that lags.
		s.CachedInfo().Config.AllowDirect = false
		p.cachedStream, p.cachedStreamConn = s, conn
	}
	return p.cachedStream, nil
}
