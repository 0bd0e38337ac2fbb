package broker

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"outlog/internal/base/human"
	"outlog/internal/base/relayrow"
	"outlog/relay"
)

// An external server reserves a stream's whole size limit in the account. So the limit starts
// small, and grows with the stream up to its ceiling, Options.MaxBytes. A stream drops its
// oldest messages at its limit, so below the ceiling the publisher sends only what fits.
const (
	initialLimit    = 16 << 20
	minInitialLimit = 64 << 10 // for accounts that have less than initialLimit
)

// These keys of the stream's metadata tell outlog's size limit from an administrator's.
const (
	// ownLimitKey holds the limit that outlog has set, "none", or an unknownLimitRecord.
	ownLimitKey = "outlog-max-bytes"

	// ownLimitMarkKey holds the stream's mark at that time. Releases before 0.7 set the limit
	// and a new mark at each start, and leave these keys alone.
	ownLimitMarkKey = "outlog-max-bytes-mark"
)

// ownsLimit reports whether outlog may change the stream's size limit.
func (b *Broker) ownsLimit(config jetstream.StreamConfig) bool {
	ownLimit, isRecorded := config.Metadata[ownLimitKey]
	limit := strconv.FormatInt(config.MaxBytes, 10)

	// If the broker has recorded a limit that is now gone, an administrator replaced the metadata.
	if last := b.lastLimitRecord.Load(); !isRecorded && last != nil {
		return b.explicit.maxBytes || limit == *last
	}

	createdByEarlierRelease := !isRecorded && strings.HasPrefix(config.Description, descriptionPrefix)
	claimedByEarlierRelease := config.Metadata[markKey] != config.Metadata[ownLimitMarkKey]
	isUnchanged := ownLimit == limit

	return b.explicit.maxBytes || isUnchanged || createdByEarlierRelease || claimedByEarlierRelease
}

// isLimitOwnerUnknown reports whether an edit has removed the record of who set the stream's size
// limit. The doubt lasts until an administrator changes the limit or the record.
func (b *Broker) isLimitOwnerUnknown(stream *jetstream.StreamInfo) bool {
	config := stream.Config
	if b.ownsLimit(config) {
		return false
	}
	if record, isRecorded := config.Metadata[ownLimitKey]; isRecorded {
		return record == unknownLimitRecord(config)
	}
	if last := b.lastLimitRecord.Load(); last != nil {
		return *last == unknownLimitRecord(config)
	}

	// A stream that an administrator has created in advance has no record either. But it has had no
	// message yet, and lacks outlog's unusual duplicate window.
	return stream.State.LastSeq >= max(config.FirstSeq, 1) || config.Duplicates == minDuplicateWindow
}

// unknownLimitRecord returns the value of ownLimitKey for a limit whose owner is unknown.
func unknownLimitRecord(config jetstream.StreamConfig) string {
	return fmt.Sprint("unknown:", config.MaxBytes)
}

// unknownLimitRisk describes a limit at which the stream will drop messages, although it may be only
// a step of outlog's own towards the ceiling. It returns "" if the stream has no such limit.
func (b *Broker) unknownLimitRisk(config jetstream.StreamConfig) string {
	isUnknown := config.Metadata[ownLimitKey] == unknownLimitRecord(config)
	if !isUnknown || !b.isBelowCeiling(config.MaxBytes) || config.Discard == jetstream.DiscardNew {
		return ""
	}
	return fmt.Sprintf("it drops its oldest messages at %s, and outlog does not raise that limit, "+
		"because an edit has removed the metadata that says who set it; raise the stream's max_bytes, "+
		"or set its metadata %s to none if the limit is intended", human.Size(config.MaxBytes), ownLimitKey)
}

// isBelowCeiling reports whether a stream's max_bytes is a limit that Options.MaxBytes allows to grow.
func (b *Broker) isBelowCeiling(limit int64) bool {
	return limit > 0 && (b.opts.MaxBytes < 0 || limit < b.opts.MaxBytes)
}

// rememberLimit keeps a copy of what recordLimit has written to the stream.
func (b *Broker) rememberLimit(config jetstream.StreamConfig) {
	b.lastLimitRecord.Store(new(config.Metadata[ownLimitKey]))
}

// recordLimit notes in config's metadata whether outlog has set the size limit, for ownsLimit.
func recordLimit(config *jetstream.StreamConfig, isOwn bool) {
	ownLimit := "none"
	if isOwn {
		ownLimit = strconv.FormatInt(config.MaxBytes, 10)
	}
	setMetadata(config, ownLimitKey, ownLimit)
	setMetadata(config, ownLimitMarkKey, config.Metadata[markKey])
}

// limitWithinCeiling returns the size limit of an existing stream whose ceiling the user has set.
func (b *Broker) limitWithinCeiling(stream *jetstream.StreamInfo) int64 {
	limit := stream.Config.MaxBytes
	if limit <= 0 {
		limit = int64(stream.State.Bytes) + initialLimit
	}
	return min(limit, b.opts.MaxBytes)
}

// createWithInitialLimit creates an external stream with initialLimit, or with as much as the
// account has.
func (b *Broker) createWithInitialLimit(ctx context.Context, conn *connection, config jetstream.StreamConfig) error {
	config.MaxBytes = min(config.MaxBytes, initialLimit)
	for {
		recordLimit(&config, true)
		_, err := conn.js.CreateStream(ctx, config)
		if !isOutOfSpace(err) {
			return err
		}

		config.MaxBytes /= 2
		if config.MaxBytes < minInitialLimit {
			return streamFullError(err, adviceMoreStorage)
		}
	}
}

// reserve returns how many of the leading messages fit into the stream, and raises the stream's
// size limit if necessary. It returns an error if not even the first message fits.
func (p *publisher) reserve(ctx context.Context, msgs []relay.Message) (count int, err error) {
	if !p.broker.isExternal() {
		return len(msgs), nil
	}

	var total int64
	for i := range msgs {
		total += maxStoredSize(&msgs[i])
	}
	if total > p.freeBytes {
		p.freeBytes, err = p.broker.raiseSizeLimit(ctx, maxStoredSize(&msgs[0]), total)
		if err != nil {
			return 0, err
		}
	}

	for count < len(msgs) && maxStoredSize(&msgs[count]) <= p.freeBytes {
		p.freeBytes -= maxStoredSize(&msgs[count])
		count++
	}
	return count, nil
}

// raiseSizeLimit raises the stream's size limit until wanted bytes are free, or as far as the
// account allows. It returns the free bytes, or an error if they are fewer than required.
func (b *Broker) raiseSizeLimit(ctx context.Context, required, wanted int64) (free int64, err error) {
	conn, ctx, done, err := b.beginRequest(ctx, relayConnName)
	if err != nil {
		return 0, err
	}
	defer done()

	stream, err := b.streamInfo(ctx, conn)
	if err != nil {
		return 0, conn.explainError(err)
	}

	// Try to double the limit, and take smaller steps if the account lacks the space.
	step := max(stream.Config.MaxBytes, wanted)
	for b.freeBytes(stream) < wanted {
		larger := stream.Config
		larger.MaxBytes = min(larger.MaxBytes+step, b.opts.MaxBytes)
		recordLimit(&larger, true)

		err := b.updateStream(ctx, conn, stream.Config, larger)
		isRefused := isOutOfSpace(err) || conn.isDenied()
		switch {
		case err == nil:
			stream.Config = larger
		case !isRefused:
			return 0, err
		case isOutOfSpace(err) && step > required:
			step = max(step/4, required)
		case b.freeBytes(stream) >= required:
			return b.freeBytes(stream), nil
		case stream.Config.Discard == jetstream.DiscardNew:
			return 0, streamFullError(err, adviceMoreStorage+", or "+adviceRaiseLimit)
		default:
			return 0, streamFullError(err, adviceMoreStorage+", or "+adviceLowerLimit)
		}
	}
	return b.freeBytes(stream), nil
}

// freeBytes returns how many bytes may be published to an external stream before outlog must raise
// the stream's size limit, which it does in steps so that the server drops no old messages.
func (b *Broker) freeBytes(stream *jetstream.StreamInfo) int64 {
	limit := stream.Config.MaxBytes
	if !b.isBelowCeiling(limit) || !b.ownsLimit(stream.Config) {
		// The limit will never be raised, so publishing need not wait for that. At the configured
		// maximum, or at a limit that an administrator has set, the server is meant to drop the
		// oldest messages, or to refuse new ones.
		return math.MaxInt64
	}
	return limit - int64(stream.State.Bytes)
}

// maxStoredSize returns an upper bound of the bytes that a message takes in the stream.
func maxStoredSize(m *relay.Message) int64 {
	const (
		fixedHeaders = 1 << 10
		escaped      = 3 // A byte may become %XX.
		repeated     = 8 // A type is escaped in the subject, and up to twice in a header.
	)

	r := &m.Record
	headers := escaped * (len(r.RawHeaders) + len(r.AggregateID) + len(r.ContentType))
	types := repeated * (len(r.AggregateType) + len(r.Type))
	return int64(fixedHeaders + headers + types + len(r.Payload))
}

func isOutOfSpace(err error) bool {
	api, ok := errors.AsType[*jetstream.APIError](err)
	if !ok {
		return false
	}

	switch api.ErrorCode {
	case codeAccountFull, codeNoResources, codeNoMemory, codeNoStorage, codeStreamTooLarge:
		return true
	}
	return false
}

// These are the remedies for a full stream. A lower limit never helps a stream that discards new
// messages, and would drop the unread ones that its administrator wants to keep.
const (
	adviceMoreStorage = "give the NATS account more storage"
	adviceRaiseLimit  = "raise the stream's max_bytes, or its max_msgs if that is reached"
	adviceLowerLimit  = "lower the stream's max_bytes by at least a tenth, so that it drops its oldest messages"
)

func streamFullError(cause error, advice string) error {
	return fmt.Errorf("%w: %w; events wait in the log until you %s", relayrow.ErrStreamFull, cause, advice)
}
