package node_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/consumer"
	"outlog/event"
	"outlog/internal/engine/deploy"
	"outlog/node"
	"outlog/outbox"
	"outlog/store"
)

// BenchmarkLargeRelease removes a route with a backlog, brings it back, moves it, and holds as many events. It reports
// the time of each release, its peak heap, and the longest wait of another writer. Run it with -benchtime 1x.
func BenchmarkLargeRelease(b *testing.B) {
	for _, events := range []int{100_000, 1_000_000} {
		b.Run(fmt.Sprint(events), func(b *testing.B) {
			l := largeLog{B: b, dir: b.TempDir()}
			l.release("", "office:Ended,Paid")
			l.append("Paid", events)
			l.release("set-aside", "office:Ended")
			l.release("restore", "office:Ended,Paid")
			l.release("move", "office:Ended", "payouts:Paid")
		})
		b.Run(fmt.Sprint(events, "-held"), func(b *testing.B) {
			l := largeLog{B: b, dir: b.TempDir()}
			l.release("", "office:Ended,Paid")
			l.release("", "office:Ended")
			l.append("Paid", events)
			l.release("hold", "office:Ended,Paid")
		})
	}
}

type largeLog struct {
	*testing.B
	dir string
}

func (l largeLog) open() *node.Node {
	n, err := node.Open(l.Context(), node.Options{Dir: l.dir, NoBroker: true, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(l, err)
	return n
}

// append gives each aggregate two events.
func (l largeLog) append(eventType string, count int) {
	n := l.open()
	defer n.Close()

	const perTransaction = 10_000
	for first := 0; first < count; first += perTransaction {
		var events []outbox.Event
		for i := first; i < first+perTransaction; i++ {
			events = append(events, event.Define[int]("rental", eventType).Event(fmt.Sprint(i/2), i))
		}
		require.NoError(l, n.Update(l.Context(), func(tx *store.Tx) error {
			_, err := n.Append(l.Context(), tx, events...)
			return err
		}))
	}
}

// release stores consumers such as "office:Ended,Paid" without running them. Each later one continues the first.
func (l largeLog) release(metric string, consumers ...string) {
	n := l.open()
	defer n.Close()

	var members []deploy.Member
	var first string
	for _, text := range consumers {
		name, types, _ := strings.Cut(text, ":")
		route := consumer.DoAny(strings.Split(types, ","), func(context.Context, consumer.Event[[]byte]) error { return nil })
		require.NoError(l, n.Handle(consumer.Options{Name: name, Formerly: first, Start: consumer.Now, Routes: []consumer.Route{route}}))
		members = append(members, n.Engine().Consumer(name).Engine().Member())
		first = cmp.Or(first, name)
	}

	releases := n.Engine().Releases()
	releases.Expect(members)
	runtime.GC()
	began := time.Now()
	stored := make(chan error, 1)
	go func() { stored <- releases.StoreStart(l.Context()) }()
	longestWait, peakHeap := l.writeUntil(n, stored)

	if metric != "" {
		l.ReportMetric(time.Since(began).Seconds(), metric+"-s")
		l.ReportMetric(longestWait.Seconds(), metric+"-wait-s")
		l.ReportMetric(float64(peakHeap>>20), metric+"-MiB")
	}
}

// writeUntil plays another writer until the release is stored.
func (l largeLog) writeUntil(n *node.Node, stored <-chan error) (longestWait time.Duration, peakHeap uint64) {
	for {
		select {
		case err := <-stored:
			require.NoError(l, err)
			return longestWait, peakHeap
		case <-time.After(100 * time.Millisecond):
		}

		began := time.Now()
		require.NoError(l, n.Update(l.Context(), func(tx *store.Tx) error {
			_, err := n.Append(l.Context(), tx, event.Define[int]("rental", "Ended").Event("other", 1))
			return err
		}))
		longestWait = max(longestWait, time.Since(began))

		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		peakHeap = max(peakHeap, memory.HeapAlloc)
	}
}
