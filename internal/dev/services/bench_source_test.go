package services

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"outlog/internal/dev/testkit"
	"outlog/node"
)

// BenchmarkRelay measures what the tally costs a source. Only a node with a NATS.Name keeps one.
func BenchmarkRelay(b *testing.B) {
	const events = 20_000
	s := startBenchServer(b)
	publish := func(b *testing.B, name string) {
		opts := s.serviceOptions(newName())
		opts.NATS.Name = name
		n := openNode(b, opts)
		appendBacklog(b, n, events)
		measure(b, events, "event", func() { startAndDrain(b, n) })
	}

	for range rounds {
		b.Run("unnamed", func(b *testing.B) { publish(b, "") })
		b.Run("named", func(b *testing.B) { publish(b, newName()) })
	}
}

// BenchmarkRebuild measures a writer's longest wait while its node rebuilds a deleted stream, and for
// comparison in the 3 seconds before.
func BenchmarkRebuild(b *testing.B) {
	const events = 500_000
	s := startBenchServer(b)
	n := openNode(b, s.serviceOptions("source"))
	appendBacklog(b, n, events)
	startAndDrain(b, n)

	began := time.Now()
	before := longestWrite(b, n, func() bool { return time.Since(began) > 3*time.Second })
	b.ReportMetric(milliseconds(before), "longest-write-before-ms")

	published := n.Status().Relay.StreamSeq
	deleteStream(b, s.js, "source")
	measure(b, events, "event", func() {
		during := longestWrite(b, n, func() bool {
			relay := n.Status().Relay // The sequences of a rebuilt stream continue after the old ones.
			return relay.StreamSeq >= published+events && relay.Position >= events
		})
		b.ReportMetric(milliseconds(during), "longest-write-ms")
	})
}

// longestWrite appends an event every 5 ms until isDone returns true.
func longestWrite(b *testing.B, n *node.Node, isDone func() bool) (longest time.Duration) {
	ctx := testkit.Limited(b)
	for !isDone() {
		began := time.Now()
		require.NoError(b, appendEvents(ctx, n, orderEvent("OrderCreated", "1", payload)))
		longest = max(longest, time.Since(began))
		time.Sleep(5 * time.Millisecond)
	}
	return longest
}
