package broker

import (
	"errors"
	"fmt"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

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
)

// outageError wraps the error of an operation in relay.ErrOutage.
func outage(what string, err error) error {
	return fmt.Errorf("%s: %w: %w", what, relay.ErrOutage, err)
}

// classify turns the first failure of an append into a conflict, a refusal or an outage, which
// the relay handles differently. A failure is a refusal only if the message itself is known to be
// at fault. An unknown failure is an outage, which uses no attempt.
func (p *publisher) classify(position int64, err error) error {
	var api *jetstream.APIError
	var whole unconfirmed
	switch {
	case errors.As(err, &whole):
		// No single message can be blamed, so a refusal becomes a conflict. The relay then reconciles.
		if err := p.classify(position, whole.error); errors.Is(err, relay.ErrOutage) {
			return err
		}
		return fmt.Errorf("append: %w: %v", relay.ErrConflict, whole.error)
	case errors.As(err, &api):
		return p.classifyCode(position, api)
	case errors.Is(err, errMisplaced), errors.Is(err, errOtherWriter):
		return fmt.Errorf("append: %w: %w", relay.ErrConflict, err)
	case errors.Is(err, nats.ErrMaxPayload), errors.Is(err, nats.ErrBadSubject), errors.Is(err, nats.ErrBadHeaderMsg):
		return &relay.RefusedError{Position: position, Reason: err.Error()}
	case errors.Is(err, jetstream.ErrAsyncPublishTimeout), errors.Is(err, jetstream.ErrTooManyStalledMsgs):
		p.broker.suspect(suspicion{reason: err.Error(), strike: true})
	}
	return outage("append", err)
}

// classifyAPIError is classify for an error response of the server.
func (p *publisher) classifyCode(position int64, api *jetstream.APIError) error {
	// A stream that discards new messages reports its limit as a failure of its store.
	if p.broker.external() && (isOutOfSpace(api) || api.ErrorCode == codeStoreFailed) {
		return outage("append", streamFullError(api))
	}

	switch api.ErrorCode {
	case codeWrongLastSequence, codeWrongLastSequenceQuorum:
		return fmt.Errorf("append: %w: %w", relay.ErrConflict, api)
	case codeMessageTooLarge, codeHeaderTooLarge:
		return &relay.RefusedError{Position: position, Code: int(api.ErrorCode), Reason: api.Description}
	case codeStoreFailed, codeNoResources, codeNoStorage:
		p.broker.suspect(suspicion{reason: api.Description})
	}
	return outage("append", api)
}
