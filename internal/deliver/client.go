package deliver

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
	"outlog/internal/engine/dispatch"
	"outlog/internal/source/intake"
	"outlog/outbox"
)

// client wraps a sender with the rules that all kinds of target share: the `when` and `body`
// expressions, the timeout, the masking of secrets, and the truncation of responses.
type client struct {
	spec  Spec
	link  *link
	mask  mask.Mask
	shape shape

	// batchBodyFailureLogged ensures that the warning about `batch_body` is logged only once.
	batchBodyFailed atomic.Bool
}

// sharedSender is an open sender that counts its attempts in flight. The old and the new client
// share it after a reload that does not change Spec.To.
type link struct {
	kind.Sender
	sending sync.WaitGroup
}

// excerptBytes is the number of bytes kept from each end of a long response. An HTTP error
// usually gives its reason at the start, and a traceback at the end.
const keptBytes = 1 << 10

// omissionMark replaces the middle of a long text.
const omissionMark = "[…]"

// newClient validates a target and opens it. If previous is not nil and has the same Spec.To,
// its sender is reused.
func newClient(spec Spec, env kind.Env, previous *client) (*client, error) {
	c := &client{spec: spec.withDefaults()}
	var err error
	if c.shape, err = newShape(spec); err != nil {
		return nil, err
	}
	if err := spec.To.Check(); err != nil {
		return nil, err
	}

	if previous != nil && same(previous.spec.To, spec.To) {
		c.link = previous.link
	} else {
		sender, err := spec.To.Open(env)
		if err != nil {
			return nil, err
		}
		c.link = &link{Sender: sender}
	}

	known := spec.Known
	if s, ok := c.link.Sender.(kind.Confidential); ok {
		known = slices.Concat(known, s.Secrets())
	}
	c.mask = mask.New(known)
	return c, nil
}

// sendBatch sends the leading events in one request, and sets Result.EventCount to the number
// of events that it has sent or skipped. The batch ends before an event that does not fit, has
// a different route, or cannot be prepared. If the first event cannot be prepared, its failure
// is the result.
func (c *client) sendAll(ctx context.Context, events []dispatch.Event) dispatch.Result {
	var list []kind.Event
	var left map[int]bool
	taken, size := 0, 0
	maxEvents := min(len(events), max(c.spec.Batch, 1))

	for ; taken < maxEvents; taken++ {
		e, instead := c.prepare(events[taken].Record)
		events[taken].Payload = nil // Only the encoded document is needed from here on.

		if instead != nil && instead.Verdict == dispatch.Skipped {
			if left == nil {
				left = map[int]bool{}
			}
			left[taken] = true
			continue
		}
		if instead != nil && taken == 0 {
			instead.EventCount = 1
			return c.clean(*instead)
		}
		if instead != nil {
			break
		}

		// The dispatcher blames a failure on events[0], so no request may be sent without it.
		firstWasSkipped := taken > 0 && len(list) == 0
		if firstWasSkipped {
			break
		}

		size += len(e.Body)
		canJoinBatch := taken == 0 || (size <= batchBytes && c.link.sharesRoute(list[0].Type, e.Type))
		if !canJoinBatch {
			break
		}
		e.Attempts = events[taken].Attempts
		list = append(list, e)
	}

	r := skipped
	if len(list) > 0 {
		r = c.attempt(ctx, list).Result
	}
	r.EventCount, r.SkippedAt = taken, left
	return r
}

// prepare encodes and transforms an event. If the event is skipped or cannot be sent, it
// returns the delivery's result instead.
func (c *client) prepare(r outbox.Record) (kind.Event, *dispatch.Result) {
	e, err := NewEvent(r)
	if err != nil {
		return e, &dispatch.Result{
			Verdict:  dispatch.Dead,
			Status:   "the event cannot be encoded",
			Response: err.Error(),
		}
	}
	return c.shape.apply(e)
}

// SendResult is the result of an attempt, with the body that was sent.
type Sending struct {
	dispatch.Result
	Sent []byte // It is nil if no request could be made, and for a pull target.
}

// sendUnlogged makes one attempt for an event that is not in the log, such as a test event.
func (c *client) send(ctx context.Context, e kind.Event) Sending {
	e, instead := c.shape.apply(e)
	if instead != nil {
		return Sending{Result: c.clean(*instead)}
	}
	return c.attempt(ctx, []kind.Event{e})
}

// attempt sends one request for prepared events.
func (c *client) attempt(ctx context.Context, events []kind.Event) Sending {
	e := events[0]
	if c.spec.Batch > 0 {
		var instead *dispatch.Result
		if e, instead = c.shape.wrap(events); instead != nil {
			return Sending{Result: c.clean(*instead)}
		}
		if _, ok := c.link.Sender.(kind.Routed); ok {
			e.Type = events[0].Type
		}
	}

	// Targets that send the same body share one copy of it. Clearing events frees the other copies.
	e.Body = dispatch.Intern(e.Body)
	clear(events)

	ctx, cancel := context.WithTimeoutCause(ctx, c.spec.Timeout, kind.ErrTimeout)
	defer cancel()

	// A worker's lease may last for hours, so a pull target must not keep the body in memory.
	var sent []byte
	if c.link.puller() == nil {
		sent = e.Body
	}

	began := time.Now()
	r := c.link.Send(ctx, e)
	r.Duration = time.Since(began)

	unanswered := r.Verdict == dispatch.Failed && r.Code == 0
	if unanswered && errors.Is(context.Cause(ctx), kind.ErrTimeout) {
		r.TooLarge = true // A smaller batch may finish in time.
	}

	failedBeforeSending := r.Verdict == dispatch.Dead && r.Code == 0
	if failedBeforeSending {
		sent = nil
	}
	return Sending{Result: c.clean(r), Sent: sent}
}

// sanitize masks the secrets in a result, and then truncates its texts. Truncating first could
// split a secret, which would then not be recognized.
func (c *client) clean(r dispatch.Result) dispatch.Result {
	r.Status = c.mask.Apply(r.Status)
	r.Response = excerpt(c.mask.Apply(r.Response))
	r.Group = excerpt(c.mask.Apply(r.Group))

	// The request stays on one line.
	request := excerpt(c.mask.Apply(r.Request))
	r.Request = strings.Replace(request, "\n"+omissionMark+"\n", omissionMark, 1)
	return r
}

// excerpt returns the beginning and the end of a long text, as valid UTF-8.
func excerpt(text string) string {
	if len(text) > 2*keptBytes {
		text = text[:keptBytes] + "\n" + omissionMark + "\n" + text[len(text)-keptBytes:]
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

// puller returns the sender as a Puller, or nil if the target is not a pull target.
func (l *link) puller() kind.Puller {
	p, _ := l.Sender.(kind.Puller)
	return p
}

// sharesRoute reports whether events of two types can be sent in one request.
func (l *link) sharesRoute(a, b string) bool {
	r, ok := l.Sender.(kind.Routed)
	return !ok || a == b || r.RouteOf(a) == r.RouteOf(b)
}

// dropCredentials makes the sender discard its cached credentials, if it has any.
func (l *link) dropCredentials() {
	if c, ok := l.Sender.(kind.Caching); ok {
		c.DropCredentials()
	}
}

// releaseWorkers ends the long polls of a pull target. It does nothing for other kinds.
func (l *link) release() {
	if p := l.puller(); p != nil {
		p.Release()
	}
}

// close waits for the running attempts, and closes the sender.
func (l *link) close() {
	l.sending.Wait()
	l.Close()
}

// SendOnce opens a target, makes one attempt and closes it. dir is the data directory.
func SendOnce(ctx context.Context, spec Spec, dir string, e kind.Event) (Sending, error) {
	if spec.Describe().Pulled {
		return Sending{}, errPulled(spec.Name)
	}

	c, err := newClient(spec, kind.Env{Name: spec.Name, Dir: dir}, nil)
	if err != nil {
		return Sending{}, err
	}
	defer c.link.close()

	return c.send(ctx, e), nil
}

func errPulled(name string) error {
	return fmt.Errorf("%s is a pull target, so outlog cannot send to it; its workers ask for events", name)
}

// TrialType is the type of a test event, unless the user chooses another.
const TrialType = "OutlogTest"

// NewTestEvent returns a test event, which is not stored in the log. If payload is nil, the
// event has the payload {"test":true} and bypasses the target's `when` expression.
func Trial(eventType string, payload []byte) (kind.Event, error) {
	return TrialOf("", eventType, payload)
}

// NewTenantTestEvent is like NewTestEvent, but the event belongs to a tenant unless tenant is "".
func TrialOf(tenant, eventType string, payload []byte) (kind.Event, error) {
	unconditional := payload == nil
	if unconditional {
		payload = []byte(`{"test":true}`)
	}

	id := ulid.Make()
	now := time.Now().UTC().Truncate(time.Microsecond)
	row := intake.OfTenant(outbox.Event{
		AggregateID: "test",
		Headers: map[string]string{
			outbox.OccurredAt:    now.Format(time.RFC3339Nano),
			outbox.SourceEventID: hex.EncodeToString(id[:]),
			outbox.SourceRow:     "0",
		},
	}, tenant)
	headers, _ := json.Marshal(row.Headers) // Strings always encode.

	e, err := NewEvent(outbox.Record{
		EventID:          id.String(),
		AggregateType:    "outlog",
		AggregateID:      row.AggregateID,
		AggregateVersion: 1,
		Type:             eventType,
		SchemaVersion:    1,
		ContentType:      "application/json",
		CreatedAt:        now,
		RawHeaders:       string(headers),
		Payload:          payload,
	})
	e.Test, e.Unconditional = true, unconditional
	return e, err
}
