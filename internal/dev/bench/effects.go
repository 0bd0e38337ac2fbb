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
	webhookConcurrency = 64
	aggregateCount     = 5000 // Events are assigned to this many aggregates, round-robin.
)

// benchEffects measures a Do handler that sends one POST for each event of a backlog, compared
// with the same POSTs without outlog.
func (b *Bench) benchEffects(ctx context.Context) error {
	n := max(b.size.backlogEvents/5, 1)
	logDir, err := os.MkdirTemp(b.opts.Dir, "log-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(logDir)
	if err := fillRoundRobin(ctx, logDir, n); err != nil {
		return err
	}

	outlog := variant{"outlog", "events/s", func(ctx context.Context, runDir string) (sample, error) {
		if err := copyLog(logDir, runDir); err != nil {
			return sample{}, err
		}
		return timePosts(ctx, runDir, n)
	}}
	posts := barePostVariant(n)

	results, err := b.compare(ctx, b.size.rounds, outlog, posts)
	if err != nil {
		return err
	}
	b.addFigures("effects",
		results.rates(outlog),
		results.rates(posts),
		results.cpu(outlog, "per event"),
		results.ratio(outlog, posts).atLeast(0.2),
	)
	return nil
}

// barePostVariant returns a variant that sends n requests without outlog.
func barePostVariant(n int) variant {
	return variant{"bare POSTs", "requests/s", func(ctx context.Context, _ string) (s sample, err error) {
		receiver, err := newReceiver(okHandler{})
		if err != nil {
			return s, err
		}
		defer receiver.close()

		body := newOrder("order", 1).payload()
		return timed(func() (int, error) {
			return n, runConcurrently(webhookConcurrency, n, func(int) error { return receiver.post(ctx, body) })
		})
	}}
}

// fillRoundRobin creates a log of n events, which it assigns to the aggregates round-robin.
func fillRoundRobin(ctx context.Context, dir string, n int) error {
	nd, err := openNode(ctx, dir, node.Options{Synchronous: "NORMAL"})
	if err != nil {
		return err
	}

	newEvent := func(_ string, seq int) outbox.Event {
		e := newOrder(fmt.Sprint("order-", seq%aggregateCount), seq).event()
		e.Version = int64(seq/aggregateCount + 1)
		return e
	}
	return errors.Join(appendEvents(ctx, nd, n, newEvent), nd.Close())
}

// timePosts times a consumer that posts the n events of the log in dir, until all results are
// stored.
func timePosts(ctx context.Context, dir string, n int) (s sample, err error) {
	receiver, err := newReceiver(okHandler{})
	if err != nil {
		return s, err
	}
	defer receiver.close()

	nd, err := openNode(ctx, dir, node.Options{NoBroker: true})
	if err != nil {
		return s, err
	}
	post := func(ctx context.Context, e consumer.Event[[]byte]) error { return receiver.post(ctx, e.Data) }
	err = nd.Handle(consumer.Options{
		Name:        notifyConsumer,
		Start:       consumer.Beginning,
		Concurrency: webhookConcurrency,
		Routes:      []consumer.Route{consumer.DoAny([]string{"*"}, post)},
	})
	if err != nil {
		return s, errors.Join(err, nd.Close())
	}

	err = withRunningNode(ctx, nd, func(ctx context.Context) error {
		s, err = timed(func() (int, error) {
			return n, pollUntil(ctx, func() bool { return nd.Status().Consumers[0].Applied >= int64(n) })
		})
		if err != nil {
			return err
		}
		if got := receiver.requestCount.Load(); got != int64(n) {
			return fmt.Errorf("%d requests for %d events", got, n)
		}
		return nil
	})
	return s, err
}

// okHandler responds to every request with 200.
type okHandler struct{}

func (okHandler) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
}

// receiver is an HTTP server on the loopback interface, together with a client for it.
type receiver struct {
	server       *http.Server
	client       *http.Client
	url          string
	requestCount atomic.Int64
}

func newReceiver(handler http.Handler) (*receiver, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}

	r := &receiver{
		url:    "http://" + listener.Addr().String(),
		client: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: webhookConcurrency}},
	}
	r.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.requestCount.Add(1)
		handler.ServeHTTP(w, req)
	})}
	go func() { _ = r.server.Serve(listener) }()
	return r, nil
}

func (r *receiver) close() {
	r.client.CloseIdleConnections()
	_ = r.server.Close()
}

func (r *receiver) post(ctx context.Context, body []byte) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, r.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := r.client.Do(req)
	if err != nil {
		return err
	}

	_, err = io.Copy(io.Discard, resp.Body)
	return errors.Join(err, resp.Body.Close())
}
