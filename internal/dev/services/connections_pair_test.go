package services

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/broker"
	"outlog/consumer"
	"outlog/internal/dev/healthtest"
	"outlog/internal/dev/testkit"
	"outlog/mirror"
	"outlog/node"
	"outlog/relay"
	"outlog/store"
)

// role is what a node uses its connection for.
type role string

const (
	asRelay        role = "relay"
	asMirror       role = "mirror"
	asSubscription role = "subscription"
	asSite         role = "site"
	asHeadquarters role = "headquarters"
	asPeer         role = "peer" // the other end of a pair
)

const testedStream = "OUTLOG_orders"

// pair is a node that sends events, and one that receives them. One of the two is tested.
type pair struct {
	t              *testing.T
	tested, sender *node.Node
	sent, received atomic.Int64
}

// startPair starts the tested node with the settings at, and the node at the other end with peer.
func startPair(t *testing.T, r role, at, peer broker.NATS) *pair {
	p := &pair{t: t}
	isSender := r == asRelay || r == asSite
	from, to := peer, at
	if isSender {
		from, to = at, peer
	}
	to.Replicas = 0

	var receiver node.Options
	switch r {
	case asSite, asHeadquarters:
		retries := relay.Options{BackoffMax: 5 * time.Second}
		p.sender = p.start(node.Options{NoBroker: true, Site: "shop", Upstream: from, Relay: retries})
		receiver = node.Options{NoBroker: true, Collect: to}
	case asMirror:
		from.Name, to.Name = "orders", "orders"
		p.sender = p.start(node.Options{NATS: from})
		receiver = node.Options{NATS: to, Mirror: mirror.Options{Log: p.sender.Log().ID()}}
	default:
		from.Name = "orders"
		p.sender = p.start(node.Options{NATS: from})
		source := node.Subscription{Name: "orders", Start: consumer.Beginning, NATS: to}
		receiver = node.Options{NoBroker: true, Subscribe: []node.Subscription{source}}
	}

	p.tested = p.start(receiver, counter(&p.received))
	if isSender {
		p.tested = p.sender
		require.NoError(t, p.sender.Handle(counter(new(atomic.Int64)))) // It reads the node's own stream.
	}
	return p
}

func counter(count *atomic.Int64) consumer.Options {
	route := consumer.Do(placed, func(context.Context, consumer.Event[string]) error {
		count.Add(1)
		return nil
	})
	return consumer.Options{Name: "count", Start: consumer.Beginning, Routes: []consumer.Route{route}}
}

func (p *pair) start(opts node.Options, consumers ...consumer.Options) *node.Node {
	opts.Dir = testkit.RealTempDir(p.t)
	opts.Logger = slog.New(slog.DiscardHandler)
	n, err := node.Open(p.t.Context(), opts)
	require.NoError(p.t, err)
	p.t.Cleanup(func() { _ = n.Close() })

	for _, c := range consumers {
		require.NoError(p.t, n.Handle(c))
	}
	require.NoError(p.t, n.Start(p.t.Context()))
	return n
}

// send appends events whose data is random, because sites compress it.
func (p *pair) send(count, bytes int) {
	var data strings.Builder
	for data.Len() < bytes {
		data.WriteString(rand.Text())
	}

	for range count {
		require.NoError(p.t, p.sender.Update(p.t.Context(), func(tx *store.Tx) error {
			_, err := p.sender.Append(p.t.Context(), tx, orderEvent(placed, "1", data.String()))
			return err
		}))
		p.sent.Add(1)
	}
}

func (p *pair) awaitAll() {
	p.t.Helper()
	for ctx := testkit.Limited(p.t); p.received.Load() < p.sent.Load() && ctx.Err() == nil; {
		time.Sleep(pollInterval)
	}
	require.Equal(p.t, p.sent.Load(), p.received.Load(), healthText(p.t, p.tested))
}

// requireFlow requires that new events arrive.
func (p *pair) requireFlow() {
	p.t.Helper()
	p.send(3, 10)
	p.awaitAll()
}

func healthText(t *testing.T, n *node.Node) (text string) {
	for _, reason := range healthtest.Reasons(t, n) {
		text += reason.Detail + "\n"
	}
	return text
}

func awaitReason(t *testing.T, n *node.Node, want string) {
	t.Helper()
	await(t, func() error {
		text := healthText(t, n)
		return errorUnless(strings.Contains(text, want), "health reports only: "+text)
	})
}

func errorUnless(ok bool, text string) error {
	if ok {
		return nil
	}
	return errors.New(text)
}
