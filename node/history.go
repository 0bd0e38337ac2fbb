package node

import (
	"context"
	"sync"
	"time"

	"outlog/internal/maintenance/health"
	"outlog/internal/maintenance/health/rules"
)

// Sample records the progress of the relay and the consumers at one moment.
type Sample struct {
	At time.Time
	// HeldUp reports whether events or writes were stalled.
	HeldUp bool
	Parts  []PartSample
}

// PartSample records the progress of one component at one moment. The component is the
// relay, the mirror or a consumer.
type PartSample struct {
	Name string
	// Position is the log position up to which the component has read.
	Position int64
	// Waits is the age of the oldest event that the component has not read yet, or 0 if
	// it has caught up.
	Waits time.Duration
}

const (
	checksPerSample = 3
	maxSamples      = int(time.Hour/(checksPerSample*rules.CheckInterval)) + 1
)

// sampleHistory keeps the samples of the last hour in memory.
type sampleHistory struct {
	mu      sync.Mutex
	samples []Sample
}

// History returns samples of the last hour, one every 15 s since Run began, the
// oldest first.
//
// For package internal/admin/console of this module.
func (n *Node) History() []Sample {
	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	return append([]Sample(nil), n.history.samples...)
}

// recordSample adds the current progress to the history, and drops samples older than an hour.
func (n *Node) recordSample(ctx context.Context, isStalled bool) {
	sample := Sample{At: time.Now().UTC(), HeldUp: isStalled}
	add := func(name string, position int64) {
		sample.Parts = append(sample.Parts, PartSample{
			Name:     name,
			Position: position,
			Waits:    health.OldestPendingAge(ctx, n.reader, position, n.db.Now()),
		})
	}

	status := n.Status()
	switch {
	case n.relay != nil:
		add("relay", status.Relay.Position)
	case n.mirror != nil:
		add("mirror", status.Mirror.Position)
	}
	for _, c := range status.Consumers {
		add(c.Name, c.Position)
	}

	n.history.mu.Lock()
	defer n.history.mu.Unlock()
	excess := max(0, len(n.history.samples)+1-maxSamples)
	n.history.samples = append(n.history.samples[excess:], sample)
}
