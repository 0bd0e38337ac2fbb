package broker

import (
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outlog/internal/engine/natsconn"
	"outlog/relay"
)

// Error codes of the server, from its errors.json.
const (
	codeWrongLastSequence       jetstream.ErrorCode = 10071
	codeWrongLastSequenceQuorum jetstream.ErrorCode = 10164 // Replicated streams use this code.
	codeMessageTooLarge         jetstream.ErrorCode = 10054
	codeHeaderTooLarge          jetstream.ErrorCode = 10097
	codeStoreFailed             jetstream.ErrorCode = 10077
	codeNoResources             jetstream.ErrorCode = 10023
	codeSubjectOverlap          jetstream.ErrorCode = 10065
	codeNoStorage               jetstream.ErrorCode = 10047
	codeNoMemory                jetstream.ErrorCode = 10028
	codeAccountFull             jetstream.ErrorCode = 10002
	codeStreamTooLarge          jetstream.ErrorCode = 10122
	codeNoTier                  jetstream.ErrorCode = 10120
	codeInactiveTooLong         jetstream.ErrorCode = 10153
)

// classify turns the first failure of an append into a conflict, a refusal or an outage, which
// the relay handles differently. A failure is a refusal only if the message itself is known to be
// at fault. An unknown failure is an outage, which uses no attempt.
func (p *publisher) classify(position int64, err error) error {
	var apiErr *jetstream.APIError
	var unconfirmed unconfirmedError
	switch {
	case errors.As(err, &unconfirmed):
		// No single message can be blamed, so a refusal becomes a conflict. The relay then
		// reconciles.
		if err := p.classify(position, unconfirmed.error); errors.Is(err, relay.ErrOutage) {
			return err
		}
		return fmt.Errorf("append: %w: %v", relay.ErrConflict, unconfirmed.error)
	case errors.As(err, &apiErr):
		return p.classifyAPIError(position, apiErr)
	case errors.Is(err, errWrongSequence), errors.Is(err, errOtherWriter):
		return fmt.Errorf("append: %w: %w", relay.ErrConflict, err)
	case errors.Is(err, nats.ErrMaxPayload), errors.Is(err, nats.ErrBadSubject), errors.Is(err, nats.ErrBadHeaderMsg):
		return &relay.RefusedError{Position: position, Reason: err.Error()}
	case errors.Is(err, jetstream.ErrAsyncPublishTimeout), errors.Is(err, jetstream.ErrTooManyStalledMsgs):
		p.broker.requestHealthCheck(checkRequest{reason: err.Error(), isStall: true})
	}
	return natsconn.OutageError("append", err)
}

// classifyAPIError is classify for an error response of the server.
func (p *publisher) classifyAPIError(position int64, apiErr *jetstream.APIError) error {
	if p.broker.isExternal() && isOutOfSpace(apiErr) {
		return natsconn.OutageError("append", streamFullError(apiErr, adviceMoreStorage))
	}

	// A stream that discards new messages reports its limit as a failure of its store.
	if p.broker.isExternal() && apiErr.ErrorCode == codeStoreFailed {
		advice := adviceRaiseLimit
		if p.broker.explicit.maxBytes {
			advice = "raise StreamMaxBytes"
		}
		return natsconn.OutageError("append", streamFullError(apiErr, advice))
	}

	switch apiErr.ErrorCode {
	case codeWrongLastSequence, codeWrongLastSequenceQuorum:
		return fmt.Errorf("append: %w: %w", relay.ErrConflict, apiErr)
	case codeMessageTooLarge, codeHeaderTooLarge:
		return &relay.RefusedError{Position: position, Code: int(apiErr.ErrorCode), Reason: apiErr.Description}
	case codeStoreFailed, codeNoResources, codeNoStorage:
		p.broker.requestHealthCheck(checkRequest{reason: apiErr.Description})
	}
	return natsconn.OutageError("append", apiErr)
}
