package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outlog/internal/engine/natsconn"
	"outlog/relay"
)

// Append stores msgs[i] at sequence base+1+i, and returns how many leading messages are known to
// be stored. Each message carries the sequence at which the stream must end, so one failure makes
// the server reject the rest. See relay.Publisher for the errors.
//
// Append blocks until all messages are acknowledged or ctx ends, but no longer than PublishTimeout
// after the last message has reached the server. An acknowledged message survives a crash of the
// process at once, and a power cut after about a second.
func (p *publisher) Append(ctx context.Context, base uint64, msgs []relay.Message) (stored int, err error) {
	msgs, oversizedErr := cutAtOversized(msgs)
	for stored < len(msgs) {
		count, err := p.reserve(ctx, msgs[stored:])
		if err != nil {
			return stored, natsconn.OutageError("append", err)
		}

		acknowledged, err := p.appendReserved(ctx, base+uint64(stored), msgs[stored:stored+count])
		stored += acknowledged
		if err != nil {
			return stored, err
		}
	}
	return stored, oversizedErr
}

// appendReserved appends messages for which reserve has found space in the stream. It uses the
// faster sendWithOneAck if the stream is known to end at base, and has no other writer.
func (p *publisher) appendReserved(
	ctx context.Context, base uint64, msgs []relay.Message,
) (stored int, err error) {
	conn, err := p.broker.connection(relayConnName)
	if err != nil {
		return 0, natsconn.OutageError("append", err)
	}

	if !p.isWriter {
		p.isWriter = true
		p.broker.writers.Add(1)
	}

	continuesLastAppend := p.lastAppendConn == conn && p.lastAppendSeq == base
	p.lastAppendConn = nil // set again below if this append succeeds

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stopWatchingConn := context.AfterFunc(conn.failed, cancel)
	defer stopWatchingConn()

	if continuesLastAppend && p.broker.hasSingleWriter() {
		stored, err = p.sendWithOneAck(ctx, conn, base, msgs)
	} else {
		stored, err = p.sendWithAllAcks(ctx, conn, base, msgs)
	}

	if stored > 0 {
		p.broker.recordPublishAck()
		p.broker.leader.recordSign(conn)
	}
	if err != nil {
		return stored, p.classify(msgs[stored].Record.Position, conn.explainError(err))
	}

	p.lastAppendSeq, p.lastAppendConn = base+uint64(stored), conn
	return stored, nil
}

// maxPayloadBytes is the largest payload that a server's file store accepts. The server reports a
// larger one as a disk failure, which would look like an outage.
const maxPayloadBytes = 32<<20 - 128<<10

// cutAtOversized returns the messages before the first one whose payload exceeds maxPayloadBytes.
// If there is such a message, it also returns a relay.RefusedError for it.
func cutAtOversized(msgs []relay.Message) ([]relay.Message, error) {
	for i := range msgs {
		if r := &msgs[i].Record; len(r.Payload) > maxPayloadBytes {
			return msgs[:i], &relay.RefusedError{
				Position: r.Position,
				Reason: fmt.Sprintf("its payload has %d bytes, a stream takes at most %d",
					len(r.Payload), maxPayloadBytes),
			}
		}
	}
	return msgs, nil
}

// sendWithOneAck sends msgs, and requests an acknowledgement only for the last, which halves the
// cost per message. This is safe with a single writer: the last message can get its expected
// sequence only if all earlier ones were stored.
//
// After a failure it reports no message as stored. The relay then reconciles, and the next append
// uses sendWithAllAcks.
func (p *publisher) sendWithOneAck(
	ctx context.Context, conn *connection, base uint64, msgs []relay.Message,
) (int, error) {
	last := len(msgs) - 1
	var out nats.Msg // PublishMsg copies the message, so it can be reused.
	for i := range msgs[:last] {
		if err := conn.nc.PublishMsg(p.encodeMessage(&out, &msgs[i], base+uint64(i))); err != nil {
			return 0, unconfirmedError{err}
		}
	}

	_, err := p.sendWindow(ctx, conn, base+uint64(last), msgs[last:])
	if err != nil {
		return 0, unconfirmedError{err}
	}

	// A writer that has appeared meanwhile may have displaced one of the messages.
	if !p.broker.hasSingleWriter() {
		return 0, unconfirmedError{errOtherWriter}
	}
	return len(msgs), nil
}

var errOtherWriter = errors.New("another client began to write to the stream")

// unconfirmedError is a failure of sendWithOneAck, which cannot tell which message has failed.
type unconfirmedError struct{ error }

// sendWithAllAcks sends msgs, and waits for the acknowledgement of each.
//
// Expected sequences have a weakness. If another writer takes the sequence of one message, the
// server rejects that message, but accepts the following ones. So the first message is sent
// alone, which detects an outdated base before it can leave such a gap. If the other writer comes
// later in the window, Append returns relay.ErrConflict, and the relay rebuilds the stream.
func (p *publisher) sendWithAllAcks(
	ctx context.Context, conn *connection, base uint64, msgs []relay.Message,
) (int, error) {
	stored, err := p.sendWindow(ctx, conn, base, msgs[:1])
	if err != nil {
		return stored, err
	}
	if len(msgs) == 1 {
		return stored, nil
	}

	stored, err = p.sendWindow(ctx, conn, base+1, msgs[1:])
	return 1 + stored, err
}

// sendWindow sends msgs without waiting in between, and then waits for their acknowledgements.
func (p *publisher) sendWindow(ctx context.Context, conn *connection, base uint64, msgs []relay.Message) (int, error) {
	if p.broker.isExternal() {
		return p.sendWindowWithWatchdog(ctx, conn, base, msgs)
	}

	sendErr := p.publishAsync(ctx, conn, base, msgs)
	stored, err := p.awaitAcks(ctx, base)
	return stored, cmp.Or(err, sendErr)
}

// sendWindowWithWatchdog is sendWindow for an external server, where the watchdog replaces the
// fixed timeout.
func (p *publisher) sendWindowWithWatchdog(
	ctx context.Context, conn *connection, base uint64, msgs []relay.Message,
) (int, error) {
	largestPayload := 0
	for i := range msgs {
		largestPayload = max(largestPayload, len(msgs[i].Record.Payload))
	}
	conn.socket.UploadBytes.Store(int64(largestPayload))
	defer conn.socket.UploadBytes.Store(0)

	ctx, markSent, done := p.broker.watchExchange(ctx, conn)
	defer done()
	finished := conn.socket.InterruptAfter(ctx, p.broker.opts.PublishTimeout/checksPerTimeout)
	defer finished()

	sendErr := p.publishAsync(ctx, conn, base, msgs)
	markSent()
	stored, err := p.awaitAcks(ctx, base)
	if ctx.Err() != nil {
		conn.js.CleanupPublisher() // Unacknowledged messages would count as in flight forever.
	}
	return stored, cmp.Or(err, sendErr)
}

// publishAsync sends msgs, and leaves their pending acknowledgements in p.futures. It stops at the
// first error. It never retries, because a resent message could be stored after a later one.
func (p *publisher) publishAsync(ctx context.Context, conn *connection, base uint64, msgs []relay.Message) error {
	p.futures = p.futures[:0]
	opts := []jetstream.PublishOpt{
		jetstream.WithRetryAttempts(0),
		jetstream.WithStallWait(p.broker.opts.PublishTimeout),
	}

	for i := range msgs {
		if err := ctx.Err(); err != nil {
			return err
		}
		future, err := conn.js.PublishMsgAsync(p.encodeMessage(new(nats.Msg), &msgs[i], base+uint64(i)), opts...)
		if err != nil {
			return err
		}
		p.futures = append(p.futures, future)
	}
	return nil
}

// encodeMessage encodes msg into out, whose memory it reuses, and returns out. The server stores
// the message only if the stream ends at lastSeq.
func (p *publisher) encodeMessage(out *nats.Msg, msg *relay.Message, lastSeq uint64) *nats.Msg {
	if out.Header == nil {
		out.Header = make(nats.Header, 15)
	}
	out.Subject = subjectFor(p.broker.opts.NATS.Subject, &msg.Record)
	out.Data = msg.Record.Payload
	encodeHeader(out.Header, msg, strconv.FormatUint(lastSeq, 10))
	return out
}

// awaitAcks returns how many leading messages were stored at their expected sequence, and the first
// failure. It keeps waiting after a failure, so that no message is still in flight when the relay
// next checks where the stream ends.
func (p *publisher) awaitAcks(ctx context.Context, base uint64) (stored int, firstErr error) {
	storedAfterFailure := 0
	for i, future := range p.futures {
		p.futures[i] = nil
		ack, err := awaitAck(ctx, future)

		switch {
		case firstErr != nil:
			if err == nil {
				storedAfterFailure++
			}
		case err != nil:
			firstErr = err
		case ack.Sequence != base+1+uint64(i):
			firstErr = fmt.Errorf("%w: %d instead of %d", errWrongSequence, ack.Sequence, base+1+uint64(i))
		default:
			stored++
		}
	}

	if errors.Is(firstErr, jetstream.ErrInvalidJSAck) {
		return stored, fmt.Errorf("%w; a plain subscriber of the stream's subjects may have replied; "+
			"it must not acknowledge messages", firstErr)
	}
	if storedAfterFailure > 0 {
		firstErr = fmt.Errorf("%w; %d later messages were stored, so another writer came in between",
			firstErr, storedAfterFailure)
	}
	return stored, firstErr
}

func awaitAck(ctx context.Context, f jetstream.PubAckFuture) (*jetstream.PubAck, error) {
	select {
	case ack := <-f.Ok():
		return ack, nil
	case err := <-f.Err():
		return nil, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// errWrongSequence means that a message was acknowledged with an unexpected sequence. The server
// enforces the expected one, so the acknowledgement must have come from another stream.
var errWrongSequence = errors.New("the server stored a message at another sequence than expected")
