package deliver

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/oklog/ulid/v2"

	"outlog/consumer"
	"outlog/internal/deliver/kind"
	"outlog/internal/deliver/mask"
)

// client applies the rules that hold for every kind to the attempts of a sender: the
// when and body expressions, the timeout, the masking of secrets, and the limit on what is kept of a response.
type client struct {
	spec    Spec
	link    *link
	mask    mask.Mask
	shape   shape
	batcher *batcher // nil without Spec.Batch
}

// link is an opened sender. Clients share it across reloads that do not change the kind's
// own settings.
type link struct {
	kind.Sender
	sending sync.WaitGroup
}

// keptBytes is how much is kept of the beginning of an answer, and of its end. An HTTP error
// usually gives its reason first, and a traceback last.
const keptBytes = 1 << 10

// newClient checks a target and opens it. It reuses the sender of previous, which may be
// nil, if the kind's settings are the same.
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
	if spec.Batch > 0 {
		c.batcher = &batcher{client: c, slots: make(chan struct{}, c.spec.Concurrency)}
	}
	return c, nil
}

// send makes one attempt.
func (c *client) send(ctx context.Context, e kind.Event) kind.Result {
	e, instead := c.shape.apply(e)
	if instead != nil {
		return c.clean(*instead)
	}
	if c.batcher != nil {
		return c.batcher.send(ctx, e)
	}
	return c.attempt(ctx, e)
}

// attempt sends an event to which when and body were applied.
func (c *client) attempt(ctx context.Context, e kind.Event) kind.Result {
	ctx, cancel := context.WithTimeoutCause(ctx, c.spec.Timeout, kind.ErrTimeout)
	defer cancel()
	began := time.Now()
	r := c.link.Send(ctx, e)
	r.Took = time.Since(began)
	return c.clean(r)
}

// clean masks a result and then cuts it. In the other order, the cut could split a secret.
func (c *client) clean(r kind.Result) kind.Result {
	r.Status, r.Answer = c.mask.Apply(r.Status), excerpt(c.mask.Apply(r.Answer))
	return r
}

// excerpt returns the beginning and the end of a long text, as valid UTF-8.
func excerpt(text string) string {
	if len(text) > 2*keptBytes {
		text = text[:keptBytes] + "\n[…]\n" + text[len(text)-keptBytes:]
	}
	return strings.ToValidUTF8(text, "\uFFFD")
}

// puller returns the sender as a Puller, or nil if it is none.
func (l *link) puller() kind.Puller {
	p, _ := l.Sender.(kind.Puller)
	return p
}

// release answers the waiting workers, if the target has any.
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
func SendOnce(ctx context.Context, spec Spec, dir string, e kind.Event) (kind.Result, error) {
	if spec.Describe().Pulled {
		return kind.Result{}, errPulled(spec.Name)
	}
	c, err := newClient(spec, kind.Env{Name: spec.Name, Dir: dir}, nil)
	if err != nil {
		return kind.Result{}, err
	}
	defer c.link.close()
	e, instead := c.shape.apply(e)
	if instead != nil {
		return c.clean(*instead), nil
	}
	if c.batcher != nil {
		e, _ = batchOf([]part{{id: e.ID, body: element(e)}})
	}
	r := c.attempt(ctx, e)
	r.Sent = e.Body
	return r, nil
}

func errPulled(name string) error {
	return fmt.Errorf("%s is a pull target, so outlog cannot send to it; its workers ask for events", name)
}

// TrialType is the type of a test event, unless the user chooses another.
const TrialType = "OutlogTest"

// Trial returns a test event, which is in no log. With a nil payload it has {"test":true}, and
// is sent whatever the target's when says.
func Trial(eventType string, payload []byte) (kind.Event, error) {
	unconditional := payload == nil
	if unconditional {
		payload = []byte(`{"test":true}`)
	}
	e, err := NewEvent(consumer.Event[[]byte]{ID: ulid.Make().String(), AggregateType: "outlog", AggregateID: "test", AggregateVersion: 1, Type: eventType, SchemaVersion: 1,
		ContentType: "application/json", CreatedAt: time.Now().UTC(), Data: payload})
	e.Unconditional, e.Alone = unconditional, true
	return e, err
}
