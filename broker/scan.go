package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outlog/internal/base/retry"
	"outlog/relay"
)

// scanIdleTimeout is how long a scan waits for a message before it checks whether the remaining
// messages have expired.
const scanIdleTimeout = 10 * time.Second

// Scan calls fn for each message of the stream in order, without the payload. Messages
// published after Scan began are not included, and messages that expire meanwhile may be
// missed. LogID is "" in a message that was not published by an outlog relay. Each
// message takes about 5 µs.
//
// Scan stops at the first error of fn and returns it. It may also return ctx's error,
// ErrDown or ErrNoStream.
func (b *Broker) Scan(ctx context.Context, fn func(seq uint64, m relay.Message) error) error {
	tail, err := b.Tail(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("scan: %w", err)
	case !tail.Exists:
		return fmt.Errorf("scan: %w", ErrNoStream)
	case tail.Msgs == 0:
		return nil
	}
	return b.scanRange(ctx, 0, tail.LastSeq, scanRetries, fn)
}

// scanRetries is how often a scan opens another reader after its reader has failed. In a
// cluster the first request can arrive before all servers know the consumer.
const scanRetries = 5

// scanRange calls fn for the messages after seq, up to and including lastSeq.
func (b *Broker) scanRange(
	ctx context.Context, seq, lastSeq uint64, retries int, fn func(uint64, relay.Message) error,
) error {
	reader, err := b.openReader(ctx, b.bindEphemeral("", seq+1, true), prefetchMessages,
		pullAhead(jetstream.PullMaxMessages(4*prefetchMessages), jetstream.PullHeartbeat(heartbeatInterval)))
	if err != nil {
		return fmt.Errorf("scan: %w", err)
	}
	defer reader.stop(ErrClosed)

	pending := uint64(1) // Each message reports how many follow. Until then, assume that some do.
	for seq < lastSeq {
		idleCtx, cancel := context.WithTimeout(ctx, scanIdleTimeout)
		msgs, err := reader.next(idleCtx, prefetchMessages)
		cancel()
		if err != nil {
			switch {
			case ctx.Err() != nil:
				return ctx.Err()
			case errors.Is(err, context.DeadlineExceeded):
				hasExpired := b.hasExpired(ctx, lastSeq)
				if pending == 0 || hasExpired {
					return nil
				}
				return fmt.Errorf("scan: the server sends nothing after sequence %d of %d", seq, lastSeq)
			case retries > 0 && !errors.Is(err, ErrDown):
				retry.Sleep(ctx, 100*time.Millisecond)
				return b.scanRange(ctx, seq, lastSeq, retries-1, fn)
			default:
				return fmt.Errorf("scan: %w", err)
			}
		}

		for _, m := range msgs {
			seq, pending = sequenceOf(m)
			if seq > lastSeq {
				return nil
			}
			if err := fn(seq, decodeMessage(m.Headers(), nil)); err != nil {
				return err
			}
			if ctx.Err() != nil {
				return ctx.Err()
			}
		}
	}
	return nil
}

// hasExpired reports whether the stream is known to have dropped all messages up to seq.
func (b *Broker) hasExpired(ctx context.Context, seq uint64) bool {
	tail, err := b.Tail(ctx)
	if err != nil {
		return false
	}
	return tail.FirstSeq > seq
}

// PublishRaw publishes an arbitrary message to any subject, and waits for its
// acknowledgement. It is for tests and tools that need to bypass the relay.
func (b *Broker) PublishRaw(ctx context.Context, subject string, header map[string][]string, data []byte) error {
	conn, err := b.connection(consumerConnName)
	if err != nil {
		return err
	}

	b.writers.Add(1)
	_, err = conn.js.PublishMsg(ctx, &nats.Msg{Subject: subject, Header: header, Data: data})
	return err
}
