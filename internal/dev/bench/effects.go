package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"sync/atomic"

	"outlog/consumer"
	"outlog/node"
	"outlog/outbox"
)

const (
	webhooks   = 64
	aggregates = 5000 // Events are assigned to this many aggregates, round-robin.
)

// benchEffects measures a Do handler that sends one POST for each event of a backlog, compared
// with the same POSTs without outlog.
func (b *Bench) effects(ctx context.Context) error {
	n := max(b.size.log/5, 1)
	log, err := os.MkdirTemp(b.opts.Dir, "log-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(log)
	if err := fillInTurns(ctx, log, n); err != nil {
		return err
	}

	outlog := side{"outlog", "events/s", func(ctx context.Context, to string) (sample, error) {
		if err := copyLog(log, to); err != nil {
			return sample{}, err
		}
		return postAll(ctx, to, n)
	}}
	posts := barePosts(n)

	all, err := b.compare(ctx, b.size.rounds, outlog, posts)
	if err != nil {
		return err
	}
	b.found("effects",
		all.rates(outlog),
		all.rates(posts),
		all.cpu(outlog, "per event"),
		all.ratio(outlog, posts).atLeast(0.2),
	)
	return nil
}

// barePostVariant returns a variant that sends n requests without outlog.
func barePosts(n int) side {
	return side{"bare POSTs", "requests/s", func(ctx context.Context, _ string) (s sample, err error) {
		t, err := newTarget(accept{})
		if err != nil {
			return s, err
		}
		defer t.close()

		body := newOrder("order", 1).payload()
		return timed(func() (int, error) {
			return n, each(webhooks, n, func(int) error { return t.post(ctx, body) })
		})
	}}
}

// fillRoundRobin creates a log of n events, which it assigns to the aggregates round-robin.
func fillInTurns(ctx context.Context, dir string, n int) error {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: "NORMAL"})
	if err != nil {
		return err
	}

	placed := func(_ string, seq int) outbox.Event {
		e := newOrder(fmt.Sprint("order-", seq%aggregates), seq).event()
		e.Version = int64(seq/aggregates + 1)
		return e
	}
	return errors.Join(fillWith(ctx, nd, n, placed), nd.Close())
}

// timePosts times a consumer that posts the n events of the log in dir, until all results are
// stored.
func postAll(ctx context.Context, dir string, n int) (s sample, err error) {
	t, err := newTarget(accept{})
	if err != nil {
		return s, err
	}
	defer t.close()

	nd, err := openNode(ctx, dir, node.Options{NoBroker: true})
	if err != nil {
		return s, err
	}
	post := func(ctx context.Context, e consumer.Event[[]byte]) error { return t.post(ctx, e.Data) }
	err = nd.Handle(consumer.Options{
		Name:        notifier,
		Start:       consumer.Beginning,
		Concurrency: webhooks,
		Routes:      []consumer.Route{consumer.DoAny([]string{"*"}, post)},
	})
	if err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = running(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) {
			return n, until(ctx, func() bool { return nd.Status().Consumers[0].Applied >= int64(n) })
		})
		if err != nil {
			return err
		}
		if got := t.got.Load(); got != int64(n) {
			return fmt.Errorf("%d requests for %d events", got, n)
		}
		return nil
	})
	return s, err
}

// okHandler responds to every request with 200.
type accept struct{}

func (accept) ServeHTTP(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }

// receiver is an HTTP server on the loopback interface, together with a client for it.
type target struct {
	server *http.Server
	client *http.Client
	url    string
	got    atomic.Int64
}

func newTarget(h http.Handler) (*target, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	t := &target{
		url:    "http://" + l.Addr().String(),
		client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: webhooks}},
	}
	t.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t.got.Add(1)
		h.ServeHTTP(w, r)
	})}
	go func() { _ = t.server.Serve(l) }()
	return t, nil
}

func (t *target) close() {
	t.client.CloseIdleConnections()
	_ = t.server.Close()
}

func (t *target) post(ctx context.Context, body []byte) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, t.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	answer, err := t.client.Do(r)
	if err != nil {
		return err
	}

	_, err = io.Copy(io.Discard, answer.Body)
	return errors.Join(err, answer.Body.Close())
}
