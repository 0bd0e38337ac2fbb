package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"

	"outlog/internal/base/retry"
	"outlog/relay"
)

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

	scan := streamScan{broker: b, lastSeq: tail.LastSeq, visit: fn}
	for attempt := 1; ; attempt++ {
		err := scan.readRest(ctx)
		switch {
		case scan.finalErr != nil:
			return scan.finalErr
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			return nil
		case attempt == maxScanAttempts || errors.Is(err, ErrDown) || errors.Is(err, ErrNoStream):
			return fmt.Errorf("scan: %w", err)
		}
		retry.Sleep(ctx, retry.Backoff(minReaderDelay, maxReaderDelay, attempt))
	}
}

const (
	// maxScanAttempts limits the readers that one scan opens.
	maxScanAttempts = 5

	// scanIdleHeartbeats is for how many heartbeats a scan waits for a message, before it checks
	// whether the remaining messages have expired.
	scanIdleHeartbeats = 5
)

// streamScan is the progress of one call of Scan.
type streamScan struct {
	broker   *Broker
	seq      uint64 // of the last message that was read
	lastSeq  uint64
	visit    func(uint64, relay.Message) error
	finalErr error // an error that another reader would not fix
}

// readRest opens a reader, and visits the messages after seq, up to and including lastSeq.
func (s *streamScan) readRest(ctx context.Context) error {
	opts := inBatchesOf(2 * prefetchMessages)
	opts.detectsLoss = true
	reader, err := s.broker.openReader(ctx, s.broker.bindEphemeral("", s.seq+1, true), opts)
	if err != nil {
		return err
	}
	defer reader.close()

	pending := uint64(1) // Each message reports how many follow. Until then, assume that some do.
	for idle := 0; s.seq < s.lastSeq; idle++ {
		if idle > scanIdleHeartbeats {
			if pending > 0 && !s.broker.hasExpired(ctx, s.lastSeq) {
				s.finalErr = fmt.Errorf("scan: the server sends nothing after sequence %d of %d", s.seq, s.lastSeq)
			}
			return s.finalErr
		}

		msgs, err := reader.next(ctx, prefetchMessages)
		if err != nil {
			return err
		}
		for _, m := range msgs {
			idle = 0
			s.seq, pending = sequenceOf(m)
			if s.seq > s.lastSeq || ctx.Err() != nil {
				return ctx.Err()
			}
			if s.finalErr = s.visit(s.seq, decodeMessage(m.Header, nil)); s.finalErr != nil {
				return s.finalErr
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
