package services

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// Each benchmark does a fixed amount of work, whatever b.N is, and reports its own units.
const (
	backlogEvents = 10_000
	rounds        = 3 // The candidates alternate, so that a change in the machine's load hits all of them.
)

var payload = strings.Repeat("x", 200)

// benchServer is a NATS server in another process, whose processor time and memory are not counted.
type benchServer struct {
	url string
	js  jetstream.JetStream
}

func startBenchServer(b *testing.B) benchServer {
	address := testkit.FreeAddress(b)
	startServer(b, address, "")
	return benchServer{url: "nats://" + address, js: connect(b, address)}
}

func newName() string { return rand.Text()[:8] }

func (s benchServer) serviceOptions(name string, sources ...string) node.Options {
	opts := node.Options{NATS: broker.NATS{URL: s.url, Name: name, Subject: name}}
	for _, source := range sources {
		opts.Subscribe = append(opts.Subscribe, node.Subscription{Name: source, Start: consumer.Beginning})
	}
	return opts
}

func (s benchServer) mirrorOptions(name, logID string) node.Options {
	return node.Options{NATS: broker.NATS{URL: s.url, Name: name}, Mirror: mirror.Options{Log: logID}}
}

// publishBacklog fills a new stream, and stops its source.
func (s benchServer) publishBacklog(b *testing.B, events int) (name, logID string) {
	name = newName()
	n := openNode(b, s.serviceOptions(name))
	appendBacklog(b, n, events)
	startAndDrain(b, n)
	require.NoError(b, n.Close())
	return name, n.Log().ID()
}

func openNode(b *testing.B, opts node.Options) *node.Node {
	opts.Dir = b.TempDir()
	opts.Logger = slog.New(slog.NewTextHandler(b.Output(), &slog.HandlerOptions{Level: slog.LevelError}))
	n, err := node.Open(b.Context(), opts)
	require.NoError(b, err)
	b.Cleanup(func() { require.NoError(b, n.Close()) })
	require.NoError(b, createEffectsTable(b.Context(), n))
	return n
}

func startAndDrain(b *testing.B, n *node.Node) {
	require.NoError(b, n.Start(b.Context()))
	require.NoError(b, n.Drain(testkit.Limited(b)))
}

// appendBacklog appends events of 1,000 aggregates.
func appendBacklog(b *testing.B, n *node.Node, events int) {
	batch := make([]outbox.Event, 1000)
	for i := range batch {
		batch[i] = orderEvent("OrderCreated", fmt.Sprint(i), payload)
	}
	for range events / len(batch) {
		require.NoError(b, appendEvents(b.Context(), n, batch...))
	}
}

func appendEvents(ctx context.Context, n *node.Node, events ...outbox.Event) error {
	return n.Update(ctx, func(tx *store.Tx) error {
		_, err := n.Append(ctx, tx, events...)
		return err
	})
}

// handle adds an Apply handler that records an effect, and then calls next.
func handle(b *testing.B, n *node.Node, eventType string, next func(context.Context, *store.Tx) error) {
	route := consumer.Apply(eventType, func(ctx context.Context, tx *store.Tx, e consumer.Event[string]) error {
		if err := recordEffect(ctx, tx, e); err != nil {
			return err
		}
		return next(ctx, tx)
	})
	require.NoError(b, n.Handle(consumer.Options{Name: "bench", Start: consumer.Beginning, Routes: []consumer.Route{route}}))
}

// measure reports the rate of work that has count units, and this process's processor time for each.
func measure(b *testing.B, count int, unit string, work func()) {
	began, usedBefore := time.Now(), testkit.ProcessorTime(b)
	work()
	elapsed, used := time.Since(began), testkit.ProcessorTime(b)-usedBefore

	b.ReportMetric(0, "ns/op") // This hides it.
	b.ReportMetric(float64(count)/elapsed.Seconds(), unit+"s/s")
	b.ReportMetric(float64(used.Microseconds())/float64(count), "cpu-µs/"+unit)
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }
